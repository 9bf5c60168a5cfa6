//! Reads a large collection page by page and converts it to lines with an `append` field.
//!
//! An *attempt* is one pass over the collection from its first page. The first line of an attempt
//! has the `replace` flag, which makes an import discard the key's previous value. The caller calls
//! `next` until the status is no longer `Unfinished`. After `EXPORT_COLLECTION_ATTEMPTS_MAX`
//! abandoned attempts, the status is `Omitted` and `has_given_up` returns true.
//!
//! If a list or sorted set changes between two pages, or if a set or hash is replaced, or if the key
//! gets another type, the export starts that collection again. It also does so if a hash gets its
//! first field TTL, because the server then rejects the cursor.
//!
//! The lines of the abandoned attempt stay in the output, because a pipe cannot take them back. The
//! export therefore follows them with a line that deletes the key. Relying on the `replace` flag of
//! the next attempt would not be enough. An import skips expired lines, so if the new lines had
//! expired, the elements from the abandoned attempt would remain.

use std::sync::Arc;

use anyhow::{Context, bail};
use kvstore_client::{
    Client, ClientError, CollectionSummary, ElementsResponse, Entry, PageQuery, Pages,
};
use kvstore_types::{CollectionKind, Key, Projection, Revision, limits::ELEMENTS_MAX};
use serde_json::value::RawValue;

use super::{
    entry_format::ExportEntryFormat,
    line::{INVALID_ENTRY, write_compact},
    salvage::{Salvage, is_unreadable},
    sink::{CollectionLines, CollectionStatus, UnresumableError},
};
use crate::{
    append_line::{AppendField, AppendLine},
    json,
    large_line::end_line,
    limits::{EXPORT_COLLECTION_ATTEMPTS_MAX, IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX},
    retry::OutageTracker,
};

/// Produces the lines of one collection.
pub(super) struct CollectionReader<'a> {
    client: &'a Client,
    outage: &'a OutageTracker,
    key: Key,
    redis_name: Option<String>,
    format: Arc<ExportEntryFormat>,
    /// The number of attempts that have been abandoned.
    failed_attempts: u32,
    /// Whether the current attempt has produced lines.
    has_lines: bool,
    /// The attempt in progress, if it has read its first page.
    attempt: Option<ReadAttempt>,
    /// Set if unreadable data is skipped.
    salvage: Option<&'a Salvage>,
    /// The number of elements that the current attempt has read or skipped. A salvage uses it as
    /// the position from which it searches for a readable element, and in its reports.
    elements_passed: u64,
}

#[derive(serde::Deserialize)]
struct ListedEntry {
    expires_at: Option<String>,
}

/// The state of an attempt between two pages.
struct ReadAttempt {
    kind: CollectionKind,
    revision: Revision,
    expires_at: Option<String>,
    cursor: String,
}

/// The result of one step of an attempt.
enum AttemptStep {
    Lines(CollectionLines),
    /// The key has changed, so the attempt must be abandoned.
    KeyChanged,
}

/// Whether a page is the first one of its attempt, which replaces the key's previous value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PagePosition {
    First,
    Later,
}

impl<'a> CollectionReader<'a> {
    pub(super) const fn new(
        client: &'a Client,
        outage: &'a OutageTracker,
        key: Key,
        format: Arc<ExportEntryFormat>,
        salvage: Option<&'a Salvage>,
    ) -> Self {
        Self {
            client,
            outage,
            key,
            redis_name: None,
            format,
            failed_attempts: 0,
            has_lines: false,
            attempt: None,
            salvage,
            elements_passed: 0,
        }
    }

    /// Returns the lines for the next page.
    pub(super) async fn next(&mut self) -> anyhow::Result<CollectionLines> {
        loop {
            if let AttemptStep::Lines(lines) = self.advance_attempt().await? {
                return Ok(lines);
            }

            // The key has changed. If there is no deletion to write, try again at once.
            let deletion = self.abandon_attempt()?;
            if self.has_given_up() {
                return Ok(CollectionLines { lines: deletion, status: CollectionStatus::Omitted });
            }
            if !deletion.is_empty() {
                return Ok(CollectionLines {
                    lines: deletion,
                    status: CollectionStatus::Unfinished,
                });
            }
        }
    }

    /// Reads the next page of the current attempt, or starts an attempt.
    async fn advance_attempt(&mut self) -> anyhow::Result<AttemptStep> {
        let result = match self.attempt.take() {
            Some(attempt) => self.later_page(attempt).await,
            None => self.first_page().await,
        };
        if let Some(salvage) = self.salvage
            && let Err(error) = &result
            && error.downcast_ref().is_some_and(is_unreadable)
        {
            return Ok(AttemptStep::Lines(self.skip_rest(salvage)));
        }

        let step = result?;
        if matches!(step, AttemptStep::Lines(_)) {
            self.has_lines = true;
        }
        Ok(step)
    }

    /// Returns whether the collection has changed during every attempt.
    pub(super) const fn has_given_up(&self) -> bool {
        self.failed_attempts >= EXPORT_COLLECTION_ATTEMPTS_MAX
    }

    /// Reports the remaining elements as unreadable, and ends the collection without them.
    fn skip_rest(&self, salvage: &Salvage) -> CollectionLines {
        let key = &self.key;
        let skipped = match self.elements_passed {
            0 => format!("the collection {key:?}"),
            read => format!("the rest of the collection {key:?} after {read} elements"),
        };
        salvage.report(&skipped);

        let status =
            if self.has_lines { CollectionStatus::Exported } else { CollectionStatus::Omitted };
        CollectionLines { lines: Vec::new(), status }
    }

    /// Prepares for the next attempt. If the abandoned attempt produced lines, returns a line that
    /// deletes the key.
    fn abandon_attempt(&mut self) -> anyhow::Result<Vec<u8>> {
        self.failed_attempts += 1;
        self.elements_passed = 0;
        if !self.has_lines {
            return Ok(Vec::new());
        }

        self.has_lines = false;
        let deletion = AppendLine::deletion(&self.key, self.redis_name.clone());
        let mut line = serde_json::to_vec(&deletion)?;
        line.push(b'\n');
        Ok(line)
    }

    /// Starts an attempt.
    async fn first_page(&mut self) -> anyhow::Result<AttemptStep> {
        // A listing of only the key provides the expiry time and the original Redis name, without
        // making the server assemble the value of a large hash.
        let listing = self
            .outage
            .retry(|| async {
                self.list_key(Projection::Header).with_redis_names().next_raw().await
            })
            .await?
            .context(INVALID_ENTRY)?;
        let Some(entry) = listing.entries()?.iter().next() else {
            // The key has been deleted since the export deferred it.
            return Ok(AttemptStep::Lines(CollectionLines {
                lines: Vec::new(),
                status: CollectionStatus::Omitted,
            }));
        };

        let ListedEntry { expires_at } =
            serde_json::from_str(entry.json()).context(INVALID_ENTRY)?;
        self.redis_name = listing.redis_names()?.into_values().next();

        match self.read_page(None).await {
            Ok(Some(page)) => {
                self.page_lines(page, expires_at, PagePosition::First).map(AttemptStep::Lines)
            }
            Ok(None) => Ok(AttemptStep::KeyChanged),
            // The key now holds a string or a JSON document.
            Err(error) if error.status() == Some(409) => self.read_ordinary_value().await,
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the value that has replaced the collection.
    async fn read_ordinary_value(&self) -> anyhow::Result<AttemptStep> {
        // The value may have become a hash with field TTLs in the meantime. A listing reveals those
        // TTLs, whereas a GET would return the hash as a JSON object without them.
        let listing = self
            .outage
            .retry(|| async { self.list_key(Projection::Full).next_page().await })
            .await?;
        match listing.into_iter().flatten().next() {
            Some(entry) => self.ordinary_line(entry),
            None => Ok(AttemptStep::KeyChanged),
        }
    }

    /// Returns a listing that contains only the collection's key.
    fn list_key(&self, projection: Projection) -> Pages {
        let query = PageQuery {
            start: Some(self.key.clone()),
            end: Some(self.key.clone()),
            keys_only: projection == Projection::Header,
            ..PageQuery::default()
        };
        self.client.pages(&query).with_field_ttls()
    }

    /// Continues an attempt.
    async fn later_page(&mut self, attempt: ReadAttempt) -> anyhow::Result<AttemptStep> {
        match self.read_page(Some(&attempt.cursor)).await {
            Ok(Some(page)) if page.continues(attempt.kind, attempt.revision) => self
                .page_lines(page, attempt.expires_at, PagePosition::Later)
                .map(AttemptStep::Lines),
            Ok(_) => Ok(AttemptStep::KeyChanged),
            // The key now holds another value, for which the cursor is not valid.
            Err(error) if matches!(error.status(), Some(400 | 409)) => Ok(AttemptStep::KeyChanged),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the page at `cursor`, or the first page. Returns `None` if the key does not exist.
    async fn read_page(
        &mut self,
        cursor: Option<&str>,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let key = &self.key;
        match self.salvage {
            Some(salvage) => salvage.elements(key, cursor, &mut self.elements_passed).await,
            None => {
                self.outage
                    .retry(|| self.client.read_elements_with_field_ttls(key, cursor, ELEMENTS_MAX))
                    .await
            }
        }
    }

    /// Returns the line for a key whose collection has been replaced by an ordinary value. Returns
    /// `KeyChanged` if `entry` is outdated and still holds the collection.
    fn ordinary_line(&self, entry: Entry) -> anyhow::Result<AttemptStep> {
        if matches!(*self.format, ExportEntryFormat::WithMetadata) {
            // This entry could follow the appends of another collection in the output, and the
            // server cannot restore an entry with its metadata after an append.
            bail!(UnresumableError(format!(
                "the collection {:?} was replaced by another value during the export; pause the \
                 programs that write to it, or export without --with-metadata",
                self.key
            )));
        }

        let value = entry.value.as_deref().unwrap_or_default();
        if CollectionSummary::of(entry.content_type.as_deref(), value).is_some() {
            return Ok(AttemptStep::KeyChanged);
        }

        let mut lines = serde_json::to_vec(&entry)?;
        if let Some(name) = &self.redis_name {
            json::add_field(&mut lines, "redis_name", name);
        }
        if matches!(*self.format, ExportEntryFormat::CompactValues) {
            let original = std::mem::take(&mut lines);
            write_compact(&original, &mut lines)?;
        }
        let line_start = 0;
        end_line(&mut lines, line_start);

        Ok(AttemptStep::Lines(CollectionLines { lines, status: CollectionStatus::Exported }))
    }

    /// Converts a page to lines, and records where the attempt continues.
    fn page_lines(
        &mut self,
        page: ElementsResponse,
        expires_at: Option<String>,
        position: PagePosition,
    ) -> anyhow::Result<CollectionLines> {
        self.elements_passed += page.elements.len() as u64;
        let lines = self.encode_page(&page, expires_at.as_deref(), position)?;

        let ElementsResponse { kind, revision, next_cursor, groups_cursor, .. } = page;
        // After a stream's last entry, `groups_cursor` leads to the pages of its consumer groups.
        // Those have no `groups_cursor` themselves, and continue with `next_cursor`.
        let Some(cursor) = next_cursor.or(groups_cursor) else {
            self.attempt = None;
            return Ok(CollectionLines { lines, status: CollectionStatus::Exported });
        };

        self.attempt = Some(ReadAttempt { kind, revision, expires_at, cursor });
        Ok(CollectionLines { lines, status: CollectionStatus::Unfinished })
    }

    /// Encodes a page as at least one line. No line is larger than the batches of an import.
    fn encode_page(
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
