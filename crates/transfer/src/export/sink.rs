//! Formats and writes the exported entries on a blocking thread.
//!
//! The output is written in self-contained chunks. Each chunk ends at a line boundary and, if the
//! file is compressed, is a complete gzip member or zstd frame. The checkpoint only covers complete
//! chunks, so the file can be truncated to the checkpoint and resumed.
//!
//! The caller uses a sink in three steps:
//!
//! 1. It calls `write` for each page of the listing. An entry that must follow all ordinary entries
//!    is *deferred*: its key or its finished line goes to a queue in a file (`DeferredKeys`).
//! 2. It takes each item from that queue with `next_deferred`. It passes finished lines to
//!    `write_deferred_lines`. For a key, it reads the collection and passes each page to
//!    `write_collection`.
//! 3. It calls `finish`.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, IsTerminal, Write},
    sync::Arc,
};

use anyhow::{Context, bail};
use kvstore_client::{Client, ClientError, RawPage};
use kvstore_text::escape_json;
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{
    deferred_keys::{DeferredItem, DeferredKeys},
    entry_format::{ExportEntryFormat, last_line},
    line::ListedForm,
    page_item::{PageItem, PagedHashDetector},
    state::ExportCheckpoint,
};
use crate::{compression::Compression, import::DataLosses, json, paged_hash::mark_as_paged};

/// Buffered lines are written once they reach this size.
const CHUNK_BYTES: usize = 256 << 10;
/// The chunk size for compressed output, which is larger to improve the compression ratio.
const COMPRESSED_CHUNK_BYTES: usize = 1 << 20;

const NAME_DROPPED: &str = "had a long Redis name, of which CSV keeps only the shortened form";
const CSV_ADVICE: &str = "use --format ndjson, or exclude the key with --prefix, --start or --end";
const WRITE_FAILED: &str =
    "cannot write the entries; free up disk space, or export to another location";

/// The export cannot be completed with its options, so resuming it would not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct UnresumableError(pub(super) String);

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
    /// The key was deleted, kept changing or was unreadable.
    Omitted,
}

/// The progress of the collection that is being written. It is applied to the checkpoint only when
/// the collection is complete.
#[derive(Default)]
struct CollectionProgress {
    /// The number of bytes that the collection has added to the output so far.
    file_bytes: u64,
    /// The offset in the queue of deferred items just after the current item.
    deferred_next: u64,
}

/// How the line of a listed item gets into the output.
enum LineHandling {
    /// The line is written in the output format.
    Keep,
    /// The line is written with a field that makes an import store it as a paged hash.
    MarkAsPaged,
    /// The line is dropped, and the key is exported later as a large collection.
    Defer,
    /// This line, which appends a small hash with field TTLs, is written instead.
    ReplaceWith(Vec<u8>),
}

/// The destination of the output.
pub(super) enum ExportTarget {
    File(File),
    Stdout(io::Stdout),
    Discard,
}

impl ExportTarget {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::File(file) => file.write_all(bytes),
            Self::Stdout(stdout) => stdout.write_all(bytes),
            Self::Discard => Ok(()),
        }
    }

    /// Writes one compressed chunk and returns its size.
    fn write_compressed(&mut self, compression: Compression, bytes: &[u8]) -> io::Result<usize> {
        let compressed = compression.compress(bytes)?;
        self.write_all(&compressed)?;
        Ok(compressed.len())
    }
}

/// Writes pages of entries to the output.
pub(super) struct ExportSink {
    client: Client,
    target: ExportTarget,
    compression: Compression,
    format: Arc<ExportEntryFormat>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    /// Whether the output is a terminal, in which case control characters in stored data must be
    /// escaped.
    is_terminal: bool,
    /// The buffered lines. `count` is the number of entries in the buffer.
    lines: Vec<u8>,
    count: u64,
    deferred_keys: DeferredKeys,
    /// The keys that were deferred since the last chunk.
    unsaved_keys: Vec<Key>,
    /// The lines that were deferred since the last chunk.
    unsaved_lines: Vec<u8>,
    collection: CollectionProgress,
    losses: DataLosses,
}

impl ExportSink {
    /// Creates a sink that continues from `checkpoint` and advances it after each chunk.
    pub(super) fn new(
        client: Client,
        target: ExportTarget,
        compression: Compression,
        format: ExportEntryFormat,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        deferred_keys: DeferredKeys,
    ) -> Self {
        let is_terminal = matches!(&target, ExportTarget::Stdout(stdout) if stdout.is_terminal());
        let mut lines = Vec::new();
        if let ExportEntryFormat::Csv(table) = &format
            && checkpoint.lock().file_bytes == 0
        {
            table.write_header(&mut lines);
        }

        Self {
            client,
            target,
            compression,
            format: Arc::new(format),
            is_terminal,
            checkpoint,
            lines,
            count: 0,
            deferred_keys,
            unsaved_keys: Vec::new(),
            unsaved_lines: Vec::new(),
            collection: CollectionProgress::default(),
            losses: DataLosses::default(),
        }
    }

    pub(super) fn format(&self) -> Arc<ExportEntryFormat> {
        Arc::clone(&self.format)
    }

    /// Returns a warning for each kind of data that the format could not preserve.
    pub(super) fn warnings(&self) -> Vec<String> {
        match &*self.format {
            ExportEntryFormat::Resp(writer) => writer.lock().losses.warnings().collect(),
            _ => self.losses.warnings().collect(),
        }
    }

    pub(super) fn write(mut self, page: &RawPage) -> anyhow::Result<Self> {
        let names = page.redis_names()?;
        if matches!(*self.format, ExportEntryFormat::WithMetadata) {
            self.write_items(page.entries()?.iter(), &names)?;
        } else {
            self.write_items(page.values()?.iter(), &names)?;
        }
        Ok(self)
    }

    /// Writes the items of a page. The last chunk ends with the page.
    fn write_items(
        &mut self,
        items: impl Iterator<Item = impl PageItem>,
        redis_names: &HashMap<String, String>,
    ) -> anyhow::Result<()> {
        let chunk_bytes = if self.compression == Compression::None {
            CHUNK_BYTES
        } else {
            COMPRESSED_CHUNK_BYTES
        };
        let mut hashes = PagedHashDetector::new(&self.format);
        let mut scratch = Vec::new();
        let mut last_buffered = None;

        for item in items {
            self.buffer_item(&item, redis_names, &mut hashes, &mut scratch)?;

            let is_chunk_full = self.lines.len() + self.unsaved_lines.len() >= chunk_bytes;
            if is_chunk_full {
                self.write_chunk(Some(&item.parse_key()?))?;
                last_buffered = None;
            } else {
                last_buffered = Some(item);
            }
        }

        if let Some(item) = last_buffered {
            self.write_chunk(Some(&item.parse_key()?))?;
        }
        Ok(())
    }

    /// Adds an item to the buffered output, or defers it.
    ///
    /// To avoid a copy, the item's NDJSON line is drafted at the end of `self.lines`. The draft is
    /// then either finished there or removed again.
    fn buffer_item(
        &mut self,
        item: &impl PageItem,
        redis_names: &HashMap<String, String>,
        hashes: &mut PagedHashDetector,
        scratch: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        let draft_start = self.lines.len();
        item.write_line(&mut self.lines);
        self.add_redis_name(item, redis_names)?;

        let draft = last_line(&self.lines, draft_start)?;
        match self.choose_handling(item, draft, hashes)? {
            LineHandling::Keep => self.finish_draft(draft_start, scratch),
            LineHandling::MarkAsPaged => {
                mark_as_paged(&mut self.lines);
                self.finish_draft(draft_start, scratch)
            }
            LineHandling::Defer => {
                self.lines.truncate(draft_start);
                Ok(self.defer(item.parse_key()?)?)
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
        hashes: &mut PagedHashDetector,
    ) -> anyhow::Result<LineHandling> {
        let form = ListedForm::of(line)?;
        if let ListedForm::SmallHashWithTtls { append_line } = form {
            return Ok(LineHandling::ReplaceWith(append_line));
        }

        let is_paged_hash = hashes.is_paged(&self.client, item, line)?;
        if matches!(form, ListedForm::PagedCollection) {
            return Ok(LineHandling::Defer);
        }
        if !is_paged_hash {
            return Ok(LineHandling::Keep);
        }

        // An import stores a paged hash with appends, and the server cannot restore an entry with
        // its metadata after an append. With metadata, the hash must therefore follow all entries.
        let has_metadata = matches!(*self.format, ExportEntryFormat::WithMetadata);
        Ok(if has_metadata { LineHandling::Defer } else { LineHandling::MarkAsPaged })
    }

    /// Converts the drafted line to the output format and counts its entry.
    fn finish_draft(&mut self, draft_start: usize, scratch: &mut Vec<u8>) -> anyhow::Result<()> {
        self.format.finish_line(&mut self.lines, draft_start, scratch)?;
        self.count += 1;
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
            // The server cannot restore an entry with its metadata after an append, so the line is
            // deferred until all entries have been written.
            ExportEntryFormat::WithMetadata => self.unsaved_lines.extend(line),
            _ => {
                self.lines.extend(self.format.convert_collection(line)?);
                self.count += 1;
            }
        }
        Ok(())
    }

    /// Postpones a large collection until all other entries have been written.
    fn defer(&mut self, key: Key) -> Result<(), UnresumableError> {
        if matches!(*self.format, ExportEntryFormat::Csv(_)) {
            return Err(UnresumableError(format!(
                "the key {key:?} holds a collection that is too large for CSV, has field TTLs or \
                 has had consumer groups; {CSV_ADVICE}"
            )));
        }

        self.unsaved_keys.push(key);
        Ok(())
    }

    /// Writes the buffered lines as one chunk. `last_key` is the key of the last item, or `None` if
    /// the buffer only contains a header.
    fn write_chunk(&mut self, last_key: Option<&Key>) -> anyhow::Result<()> {
        let mut deferred_end = self.checkpoint.lock().deferred_end;
        if !self.unsaved_keys.is_empty() {
            deferred_end = self.deferred_keys.write(deferred_end, &self.unsaved_keys)?;
            self.unsaved_keys.clear();
        }
        if !self.unsaved_lines.is_empty() {
            deferred_end = self.deferred_keys.write_lines(deferred_end, &self.unsaved_lines)?;
            self.unsaved_lines.clear();
        }
        let file_bytes = self.write_lines()?;

        let mut checkpoint = self.checkpoint.lock();
        checkpoint.entries += self.count;
        checkpoint.bytes += self.lines.len() as u64;
        checkpoint.file_bytes += file_bytes;
        checkpoint.last_key = last_key.map(|key| key.as_str().to_owned());
        checkpoint.deferred_end = deferred_end;

        self.lines.clear();
        self.count = 0;
        Ok(())
    }

    /// Returns the next deferred item, or `None` if all have been written.
    pub(super) fn next_deferred(&mut self) -> anyhow::Result<Option<DeferredItem>> {
        let ExportCheckpoint { deferred_next, deferred_end, .. } = *self.checkpoint.lock();
        if deferred_next >= deferred_end {
            return Ok(None);
        }

        let (item, next) = self.deferred_keys.read(deferred_next)?;
        self.collection = CollectionProgress { file_bytes: 0, deferred_next: next };
        Ok(Some(item))
    }

    /// Writes deferred lines as one chunk. Each line is a complete entry.
    pub(super) fn write_deferred_lines(mut self, lines: Vec<u8>) -> anyhow::Result<Self> {
        self.lines = lines;
        let file_bytes = self.write_lines()?;

        let mut checkpoint = self.checkpoint.lock();
        checkpoint.entries += memchr::memchr_iter(b'\n', &self.lines).count() as u64;
        checkpoint.bytes += self.lines.len() as u64;
        checkpoint.file_bytes += file_bytes;
        checkpoint.deferred_next = self.collection.deferred_next;
        drop(checkpoint);

        self.lines.clear();
        Ok(self)
    }

    /// Queues a collection again, so that a resumed export retries it.
    pub(super) fn defer_again(&mut self, key: &Key) -> anyhow::Result<()> {
        let end = self.checkpoint.lock().deferred_end;
        let end = self.deferred_keys.write(end, std::slice::from_ref(key))?;
        self.checkpoint.lock().deferred_end = end;
        Ok(())
    }

    /// Writes lines of the current collection as one chunk. The checkpoint covers the collection
    /// only when it is complete, so a resumed export reads it from the start.
    pub(super) fn write_collection(mut self, lines: CollectionLines) -> anyhow::Result<Self> {
        self.lines = self.format.convert_collection(lines.lines)?;
        self.collection.file_bytes += self.write_lines()?;

        let mut checkpoint = self.checkpoint.lock();
        // `bytes` only feeds the progress display, so it advances with every page. A resumed export
        // relies on `file_bytes` and `deferred_next`, which must wait for the last page.
        checkpoint.bytes += self.lines.len() as u64;
        if lines.status == CollectionStatus::Exported {
            checkpoint.entries += 1;
        }
        if lines.status != CollectionStatus::Unfinished {
            checkpoint.file_bytes += self.collection.file_bytes;
            checkpoint.deferred_next = self.collection.deferred_next;
        }
        drop(checkpoint);

        self.lines.clear();
        Ok(self)
    }

    /// Writes the buffered lines to the target and returns the number of bytes written.
    fn write_lines(&mut self) -> anyhow::Result<u64> {
        if self.lines.is_empty() {
            return Ok(0);
        }

        let written = if self.compression != Compression::None {
            self.target.write_compressed(self.compression, &self.lines)
        } else if self.is_terminal {
            let escaped = escape_json(&String::from_utf8_lossy(&self.lines));
            self.target.write_all(escaped.as_bytes()).map(|()| self.lines.len())
        } else {
            self.target.write_all(&self.lines).map(|()| self.lines.len())
        };
        Ok(written.context(WRITE_FAILED)? as u64)
    }

    /// Writes any buffered lines and syncs the output.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        // Every page ends with a chunk, so only the CSV header of an empty export can be left.
        if !self.lines.is_empty() {
            self.write_chunk(None)?;
        }

        if self.checkpoint.lock().file_bytes == 0 && self.compression != Compression::None {
            // Write an empty frame, because an empty file is not valid gzip or zstd.
            let written =
                self.target.write_compressed(self.compression, b"").context(WRITE_FAILED)?;
            self.checkpoint.lock().file_bytes = written as u64;
        }

        match self.target {
            ExportTarget::File(file) => match file.sync_all() {
                // Devices and pipes cannot be synced and report `InvalidInput`.
                Err(error) if error.kind() != io::ErrorKind::InvalidInput => {
                    Err(error).context(WRITE_FAILED)
                }
                _ => Ok(()),
            },
            ExportTarget::Stdout(mut stdout) => stdout.flush().context(WRITE_FAILED),
            ExportTarget::Discard => Ok(()),
        }
    }
}
