//! Formats listed entries for the next chunk of the output, which `ExportSink` then writes.
//!
//! The collections that an import stores with append requests are [deferred](super) instead.

use std::{collections::HashMap, sync::Arc};

use anyhow::bail;
use kvstore_client::ClientError;
use kvstore_types::Key;

use super::{
    collection_lines::encode_paged_hash,
    entry_format::{ExportEntryFormat, last_line},
    listed_form::ListedForm,
    page_item::{PageItem, PageOrigin, PagedHashDetector},
};
use crate::{import::DataLosses, json, paged_hash::mark_as_paged};

const NAME_DROPPED: &str = "had a long Redis name, of which CSV keeps only the shortened form";
const CSV_ADVICE: &str = "use --format ndjson, or exclude the key with --prefix, --start or --end";

/// The export cannot be completed with its options, so resuming it would not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct UnresumableError(pub(super) String);

pub(super) struct PendingChunk {
    /// The formatted output, which has `entries` entries.
    pub(super) lines: Vec<u8>,
    pub(super) entries: u64,
    /// The keys of the large collections, which are read later.
    pub(super) deferred_keys: Vec<Key>,
    /// Finished lines that are written later.
    pub(super) deferred_lines: Vec<u8>,
    /// The data that the format could not preserve, in this chunk and all earlier ones.
    pub(super) losses: DataLosses,
    format: Arc<ExportEntryFormat>,
    /// A buffer that is reused for converting lines.
    scratch: Vec<u8>,
}

/// How the line of a listed item gets into the output.
enum LineHandling {
    /// The line is written in the output format.
    Keep,
    /// The line is written with a field that makes an import store it as a paged hash.
    MarkAsPaged,
    /// The line is dropped, and the key is exported later as a large collection.
    Defer,
    /// These lines, which append a paged hash, are written later instead.
    DeferLines(Vec<u8>),
    /// This line, which appends a small hash with field TTLs, is written instead.
    ReplaceWith(Vec<u8>),
}

impl PendingChunk {
    pub(super) fn new(format: Arc<ExportEntryFormat>) -> Self {
        Self {
            lines: Vec::new(),
            entries: 0,
            deferred_keys: Vec::new(),
            deferred_lines: Vec::new(),
            losses: DataLosses::default(),
            format,
            scratch: Vec::new(),
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.lines.len() + self.deferred_lines.len()
    }

    /// Empties the chunk after it has been written.
    pub(super) fn clear(&mut self) {
        self.lines.clear();
        self.entries = 0;
        self.deferred_keys.clear();
        self.deferred_lines.clear();
        // Release the buffer, because it has the size of the largest line.
        self.scratch = Vec::new();
    }

    /// Adds an item to the chunk, or defers it.
    ///
    /// To avoid a copy, the item's NDJSON line is drafted at the end of `self.lines`. The draft is
    /// then either finished there or removed again.
    pub(super) fn add(
        &mut self,
        item: &impl PageItem,
        redis_names: &HashMap<String, String>,
        hashes: &mut PagedHashDetector<'_>,
    ) -> anyhow::Result<()> {
        let draft_start = self.lines.len();
        item.write_line(&mut self.lines);
        self.add_redis_name(item, redis_names)?;

        let draft = last_line(&self.lines, draft_start)?;
        match self.choose_handling(item, draft, hashes)? {
            LineHandling::Keep => self.finish_draft(draft_start),
            LineHandling::MarkAsPaged => {
                mark_as_paged(&mut self.lines);
                self.finish_draft(draft_start)
            }
            LineHandling::Defer => {
                self.lines.truncate(draft_start);
                Ok(self.defer(item.parse_key()?, hashes.origin())?)
            }
            LineHandling::DeferLines(append_lines) => {
                self.lines.truncate(draft_start);
                self.deferred_lines.extend(append_lines);
                Ok(())
            }
            LineHandling::ReplaceWith(append_line) => {
                self.lines.truncate(draft_start);
                self.add_hash_with_ttls(item, append_line)
            }
        }
    }

    /// Adds the original Redis name to the drafted line if the item's key is a shortened name.
    fn add_redis_name(
        &mut self,
        item: &impl PageItem,
        redis_names: &HashMap<String, String>,
    ) -> Result<(), ClientError> {
        if redis_names.is_empty() {
            return Ok(());
        }

        let key = item.parse_key()?;
        if let Some(name) = redis_names.get(key.as_str()) {
            json::add_field(&mut self.lines, "redis_name", name);
            if matches!(*self.format, ExportEntryFormat::Csv(_)) {
                self.losses.add(NAME_DROPPED, &key);
            }
        }
        Ok(())
    }

    /// Decides what happens to `line`, the NDJSON line of `item`.
    fn choose_handling(
        &self,
        item: &impl PageItem,
        line: &[u8],
        hashes: &mut PagedHashDetector<'_>,
    ) -> anyhow::Result<LineHandling> {
        let form = ListedForm::of(line)?;
        if let ListedForm::SmallHashWithTtls { append_line } = form {
            return Ok(LineHandling::ReplaceWith(append_line));
        }

        let is_paged_hash = hashes.is_paged(item, line)?;
        if matches!(form, ListedForm::PagedCollection) {
            return Ok(LineHandling::Defer);
        }
        if !is_paged_hash {
            return Ok(LineHandling::Keep);
        }

        // A *paged* hash is listed as one JSON object, but the server stores it in several entries.
        // An import stores it with appends, so it must follow all entries with metadata.
        match *self.format {
            ExportEntryFormat::WithMetadata => {
                Ok(LineHandling::DeferLines(encode_paged_hash(line)?))
            }
            _ => Ok(LineHandling::MarkAsPaged),
        }
    }

    /// Converts the drafted line to the output format and counts its entry.
    fn finish_draft(&mut self, draft_start: usize) -> anyhow::Result<()> {
        self.format.finish_line(&mut self.lines, draft_start, &mut self.scratch)?;
        self.entries += 1;
        Ok(())
    }

    /// Adds the append line of a small hash with field TTLs to the output.
    fn add_hash_with_ttls(
        &mut self,
        item: &impl PageItem,
        mut line: Vec<u8>,
    ) -> anyhow::Result<()> {
        line.push(b'\n');

        match *self.format {
            ExportEntryFormat::Csv(_) => bail!(UnresumableError(format!(
                "the key {:?} holds a hash with field TTLs, which CSV cannot hold; {CSV_ADVICE}",
                item.parse_key()?
            ))),
            // An append must follow all entries with metadata.
            ExportEntryFormat::WithMetadata => self.deferred_lines.extend(line),
            _ => {
                self.lines.extend(self.format.convert_collection(line)?);
                self.entries += 1;
            }
        }
        Ok(())
    }

    /// Postpones a large collection until its elements are read.
    fn defer(&mut self, key: Key, origin: PageOrigin<'_>) -> Result<(), UnresumableError> {
        if matches!(*self.format, ExportEntryFormat::Csv(_)) {
            return Err(UnresumableError(format!(
                "the key {key:?} holds a collection that is too large for CSV, has field TTLs or \
                 has had consumer groups; {CSV_ADVICE}"
            )));
        }

        if matches!(origin, PageOrigin::Listing(_)) {
            self.deferred_keys.push(key);
        }
        Ok(())
    }
}
