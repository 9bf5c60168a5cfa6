//! Formats and writes the exported entries on a blocking thread.
//!
//! The output is written in self-contained chunks. Each chunk ends at a line boundary and, if the
//! file is compressed, is a complete gzip member or zstd frame. The checkpoint only covers complete
//! chunks, so the file can be truncated to the checkpoint and resumed.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, IsTerminal, Write},
    sync::Arc,
};

use anyhow::Context;
use kvstore_client::{Client, ClientError, PageEntry, PageValue, RawPage};
use kvstore_text::escape_json;
use kvstore_types::{Key, limits::HASH_CONVERTED_FIELDS_MAX};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{
    csv_layout::CsvLayout,
    deferred_keys::DeferredKeys,
    line::{is_paged_collection, write_compact},
    redis_commands::RedisCommandWriter,
    state::ExportCheckpoint,
};
use crate::{
    compression::Compression,
    import::DataLosses,
    json,
    large_line::end_line,
    paged_hash::{HashLine, mark_as_paged},
};

/// The output format of an entry.
pub(super) enum ExportEntryFormat {
    /// NDJSON with the fields needed to store the same value under the same key in another store.
    Values,
    /// Like `Values`, but multi-line documents are written on one line instead of as base64.
    CompactValues,
    /// NDJSON with all metadata.
    WithMetadata,
    /// CSV with the same fields as `Values`.
    Csv(CsvLayout),
    /// Commands for `redis-cli --pipe`.
    Resp(Mutex<RedisCommandWriter>),
}

impl ExportEntryFormat {
    /// Converts the last NDJSON line in `lines` to this format. That line begins at `start`.
    fn finish_line(
        &self,
        lines: &mut Vec<u8>,
        start: usize,
        scratch: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        if matches!(self, Self::CompactValues | Self::Csv(_) | Self::Resp(_)) {
            scratch.clear();
            scratch.extend_from_slice(lines.get(start..).unwrap_or_default());
            lines.truncate(start);
        }

        match self {
            Self::Csv(table) => return table.write_row(scratch, lines),
            Self::Resp(writer) => return writer.lock().write_line(scratch, lines),
            Self::CompactValues => write_compact(scratch, lines)?,
            Self::Values | Self::WithMetadata => {}
        }
        end_line(lines, start);
        Ok(())
    }

    /// Converts the NDJSON lines of a large collection to this format.
    fn convert_collection(&self, lines: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        let Self::Resp(writer) = self else { return Ok(lines) };
        let mut commands = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            writer.lock().write_line(line, &mut commands)?;
        }
        Ok(commands)
    }
}

/// The export cannot be completed with its options, so resuming it would not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct UnresumableError(pub(super) String);

/// Some of the lines of a large collection.
pub(super) struct CollectionLines {
    pub(super) lines: Vec<u8>,
    /// `None` if more lines follow, `Some(true)` if these lines complete the collection, and
    /// `Some(false)` if the key was deleted or kept changing.
    pub(super) end: Option<bool>,
}

/// The progress of the collection that is being written. It is applied to the checkpoint only when
/// the collection is complete.
#[derive(Default)]
struct CollectionProgress {
    file_bytes: u64,
    deferred_next: u64,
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
}

/// Buffered lines are written once they reach this size.
const CHUNK_BYTES: usize = 256 << 10;
/// The chunk size for compressed output, which is larger to improve the compression ratio.
const COMPRESSED_CHUNK_BYTES: usize = 1 << 20;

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
            self.write_items(page.entries()?.iter(), &names, PageEntry::write, PageEntry::key)?;
        } else {
            self.write_items(page.values()?.iter(), &names, PageValue::write, PageValue::key)?;
        }
        Ok(self)
    }

    /// Writes the items of a page. `write` appends the NDJSON line of an item.
    fn write_items<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        redis_names: &HashMap<String, String>,
        write: impl Fn(&T, &mut Vec<u8>),
        key: impl Fn(&T) -> Result<Key, ClientError>,
    ) -> anyhow::Result<()> {
        let chunk_bytes = if self.compression == Compression::None {
            CHUNK_BYTES
        } else {
            COMPRESSED_CHUNK_BYTES
        };
        let (mut last, mut scratch) = (None, Vec::new());
        // A restore cannot create pages. It keeps the metadata of a hash unless the hash has too
        // many fields for a later write to convert it.
        let has_metadata = matches!(*self.format, ExportEntryFormat::WithMetadata);
        let fields_min = if has_metadata { HASH_CONVERTED_FIELDS_MAX } else { 0 };
        let mut asks_server =
            !matches!(*self.format, ExportEntryFormat::Csv(_) | ExportEntryFormat::Resp(_));
        for item in items {
            let start = self.lines.len();
            write(&item, &mut self.lines);
            if !redis_names.is_empty()
                && let Some(name) = redis_names.get(key(&item)?.as_str())
            {
                json::add_field(&mut self.lines, "redis_name", name);
                if matches!(*self.format, ExportEntryFormat::Csv(_)) {
                    self.losses.add(NAME_DROPPED, &key(&item)?);
                }
            }
            let (line, mut is_paged_hash) = (self.lines.get(start..).unwrap_or_default(), false);
            if asks_server
                && line.len() > fields_min
                && HashLine::parse(line).is_some_and(|hash| hash.value.len() > fields_min)
            {
                // The line is complete either way, so an outage is left to the next listing.
                match Handle::current().block_on(self.client.read_elements(&key(&item)?, None, 1)) {
                    Ok(page) => is_paged_hash = page.is_some(),
                    Err(error) => asks_server = error.status() == Some(409),
                }
            }
            if is_paged_collection(line)? || is_paged_hash && has_metadata {
                self.lines.truncate(start);
                self.defer(key(&item)?)?;
            } else {
                if is_paged_hash {
                    mark_as_paged(&mut self.lines);
                }
                self.format.finish_line(&mut self.lines, start, &mut scratch)?;
                self.count += 1;
            }
            last = if self.lines.len() < chunk_bytes {
                Some(item)
            } else {
                self.write_chunk(Some(&key(&item)?))?;
                None
            };
        }
        last.map_or(Ok(()), |item| self.write_chunk(Some(&key(&item)?)))
    }

    /// Postpones a large collection until all other entries have been written.
    fn defer(&mut self, key: Key) -> Result<(), UnresumableError> {
        if matches!(*self.format, ExportEntryFormat::Csv(_)) {
            return Err(UnresumableError(format!(
                "the key {key:?} holds a collection that is too large for CSV or has had \
                 consumer groups; use --format ndjson, or exclude the key with --prefix, \
                 --start or --end"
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

    /// Returns the key of the next large collection, or `None` if all have been written.
    pub(super) fn next_collection(&mut self) -> anyhow::Result<Option<Key>> {
        let ExportCheckpoint { deferred_next, deferred_end, .. } = *self.checkpoint.lock();
        if deferred_next >= deferred_end {
            return Ok(None);
        }

        let (key, next) = self.deferred_keys.read(deferred_next)?;
        self.collection = CollectionProgress { file_bytes: 0, deferred_next: next };
        Ok(Some(key))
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
        checkpoint.bytes += self.lines.len() as u64;
        if let Some(is_exported) = lines.end {
            checkpoint.entries += u64::from(is_exported);
            checkpoint.file_bytes += self.collection.file_bytes;
            checkpoint.deferred_next = self.collection.deferred_next;
        }
        drop(checkpoint);

        self.lines.clear();
        Ok(self)
    }

    /// Writes the buffered lines to the target and returns the number of bytes written.
    fn write_lines(&mut self) -> anyhow::Result<u64> {
        let written = match self.compression {
            _ if self.lines.is_empty() => Ok(0),
            Compression::None if self.is_terminal => {
                let escaped = escape_json(&String::from_utf8_lossy(&self.lines));
                self.target.write_all(escaped.as_bytes()).map(|()| self.lines.len())
            }
            Compression::None => self.target.write_all(&self.lines).map(|()| self.lines.len()),
            compression => compression.compress(&self.lines).and_then(|compressed| {
                self.target.write_all(&compressed).map(|()| compressed.len())
            }),
        };
        Ok(written.context(WRITE_FAILED)? as u64)
    }

    /// Writes any buffered lines and syncs the output.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        if !self.lines.is_empty() {
            self.write_chunk(None)?;
        }

        if self.checkpoint.lock().file_bytes == 0 && self.compression != Compression::None {
            // Write an empty frame, because an empty file is not valid gzip or zstd.
            let empty = self.compression.compress(b"").and_then(|compressed| {
                self.target.write_all(&compressed).map(|()| compressed.len())
            });
            self.checkpoint.lock().file_bytes = empty.context(WRITE_FAILED)? as u64;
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

const NAME_DROPPED: &str = "had a long Redis name, of which CSV keeps only the shortened form";
const WRITE_FAILED: &str =
    "cannot write the entries; free up disk space, or export to another location";
