//! Encodes the pages of a large collection as NDJSON lines with an `append` field. The first line
//! has the `replace` flag, which makes an import discard the key's previous value.

use anyhow::Context;
use kvstore_client::{ElementsResponse, Entry};
use kvstore_types::{CollectionKind, Key};
use serde_json::value::{RawValue, to_raw_value};

use super::{
    entry_format::ExportEntryFormat,
    line::{INVALID_ENTRY, write_compact},
};
use crate::{
    append_line::{AppendField, AppendLine},
    json,
    large_line::end_line,
    limits::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX},
    paged_hash::HashLine,
};

/// Some of the lines of a large collection.
pub(super) struct CollectionLines {
    pub(super) lines: Vec<u8>,
    pub(super) status: CollectionStatus,
}

/// The state of a large collection after some of its lines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CollectionStatus {
    /// More lines follow.
    Unfinished,
    /// These lines complete the collection.
    Exported,
    /// The key was deleted or was unreadable.
    Omitted,
    /// The collection changed during every attempt to read it.
    KeptChanging,
}

impl CollectionLines {
    pub(super) const fn empty(status: CollectionStatus) -> Self {
        Self { lines: Vec::new(), status }
    }
}

/// Whether a page is the first one of its collection, which replaces the key's previous value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PagePosition {
    First,
    Later,
}

pub(super) struct CollectionEncoder {
    pub(super) key: Key,
    /// The original Redis name, if the key is a shortened name.
    pub(super) redis_name: Option<String>,
}

impl CollectionEncoder {
    /// Encodes a page as at least one line. No line is larger than the batches of an import.
    pub(super) fn encode_page(
        &self,
        page: &ElementsResponse,
        expires_at: Option<&str>,
        position: PagePosition,
    ) -> anyhow::Result<Vec<u8>> {
        // On a page of consumer groups, `next_cursor` leads only to more groups, because they
        // follow all entries of the stream.
        let has_later_elements = page.next_cursor.is_some() && page.groups.is_empty();
        let mut lines = Vec::new();
        let mut unwritten = page.elements.as_slice();

        loop {
            let (elements, later_elements) = unwritten.split_at(elements_in_next_line(unwritten));
            unwritten = later_elements;

            let is_first_line = position == PagePosition::First && lines.is_empty();
            // Before the last entry, `last_id` would make the server reject the IDs that follow.
            let is_complete = unwritten.is_empty() && !has_later_elements;
            let append = AppendField {
                kind: page.kind,
                replace: is_first_line,
                last_id: if is_complete { page.last_id.clone() } else { None },
                elements,
                groups: page.groups.clone(),
            };
            self.write_append_line(append, expires_at, &mut lines)?;

            if unwritten.is_empty() {
                return Ok(lines);
            }
        }
    }

    fn write_append_line(
        &self,
        append: AppendField<&[Box<RawValue>]>,
        expires_at: Option<&str>,
        lines: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        let line = AppendLine {
            // This field is never serialized. `end_line` marks an oversized line.
            _large: false,
            key: self.key.as_str().to_owned(),
            redis_name: self.redis_name.clone(),
            append,
            expires_at: expires_at.map(str::to_owned),
        };

        let start = lines.len();
        serde_json::to_writer(&mut *lines, &line)?;
        end_line(lines, start);
        Ok(())
    }

    /// Encodes a line that deletes the key.
    pub(super) fn encode_deletion(&self) -> anyhow::Result<Vec<u8>> {
        let deletion = AppendLine::deletion(&self.key, self.redis_name.clone());
        let mut line = serde_json::to_vec(&deletion)?;
        line.push(b'\n');
        Ok(line)
    }

    /// Encodes the ordinary entry that has replaced the collection.
    pub(super) fn encode_entry(
        &self,
        entry: &Entry,
        format: &ExportEntryFormat,
    ) -> anyhow::Result<Vec<u8>> {
        let mut lines = serde_json::to_vec(entry)?;
        if let Some(name) = &self.redis_name {
            json::add_field(&mut lines, "redis_name", name);
        }
        if matches!(format, ExportEntryFormat::CompactValues) {
            let original = std::mem::take(&mut lines);
            write_compact(&original, &mut lines)?;
        }
        let line_start = 0;
        end_line(&mut lines, line_start);

        Ok(lines)
    }
}

/// Converts the line of a paged hash, whose value is a JSON object, to lines that append its fields.
pub(super) fn encode_paged_hash(line: &[u8]) -> anyhow::Result<Vec<u8>> {
    let hash = HashLine::parse(line).context(INVALID_ENTRY)?;
    let fields: Vec<_> =
        hash.value.iter().map(|pair| to_raw_value(&pair)).collect::<Result<_, _>>()?;
    let encoder = CollectionEncoder { key: Key::new(&hash.key)?, redis_name: hash.redis_name };

    let mut lines = Vec::new();
    let mut unwritten = fields.as_slice();
    while !unwritten.is_empty() {
        let (elements, later_elements) = unwritten.split_at(elements_in_next_line(unwritten));
        unwritten = later_elements;

        let append = AppendField {
            kind: CollectionKind::Hash,
            replace: lines.is_empty(),
            last_id: None,
            elements,
            groups: Vec::new(),
        };
        encoder.write_append_line(append, hash.expires_at.as_deref(), &mut lines)?;
    }
    Ok(lines)
}

/// Counts the collections that start in these lines. Quotes within a string are escaped, so the text
/// of the flag can only be the flag.
pub(super) fn count_collections(lines: &[u8]) -> u64 {
    memchr::memmem::find_iter(lines, b"\"replace\":true").count() as u64
}

/// Returns how many of the elements go into the next line. A large element gets a separate line.
fn elements_in_next_line(elements: &[Box<RawValue>]) -> usize {
    let mut bytes = 0;
    let mut count = 0;
    for element in elements.iter().take(IMPORT_BATCH_ITEMS_MAX) {
        bytes += element.get().len() + ",".len();
        if count > 0 && bytes > IMPORT_BATCH_BYTES_MAX {
            break;
        }
        count += 1;
    }
    count
}
