//! Writes the output of an export in chunks, and advances the checkpoint after each chunk. The file
//! can therefore be truncated to the checkpoint and resumed. The caller takes three steps:
//!
//! 1. It calls `write_page` for each page of the listing. For a [deferred](super) entry, its key or
//!    its finished line goes to a queue in a file.
//! 2. It takes each item from that queue with `next_deferred`. It passes finished lines to
//!    `write_deferred_lines`. For a key, it passes each page of the collection to
//!    `write_collection`.
//!    The collections of a snapshot need no requests, and go to `write_elements`.
//! 3. It passes any libraries of Redis functions to `write_libraries`, and calls `finish`.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use kvstore_client::{ExportedElements, RawPage};
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{
    chunk::PendingChunk,
    collection_lines::{
        CollectionEncoder, CollectionLines, CollectionStatus, PagePosition, count_collections,
    },
    deferred_keys::{DeferredItem, DeferredKeys},
    entry_format::ExportEntryFormat,
    page_item::{PageItem, PageOrigin, PagedHashDetector},
    state::ExportCheckpoint,
    target::ChunkWriter,
};

/// Writes pages of entries to the output. Its methods block, so they run on a blocking thread.
pub(super) struct ExportSink {
    writer: ChunkWriter,
    format: Arc<ExportEntryFormat>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    chunk: PendingChunk,
    queue: DeferredKeys,
    current_deferred: DeferredProgress,
    /// Whether the latest page of entries is followed by another.
    has_more_pages: bool,
    /// Whether the collections of a snapshot go to the queue.
    defers_elements: bool,
    /// The losses that the format does not count, such as those before the export was resumed.
    other_losses: BTreeSet<String>,
}

/// The progress of the deferred item that is being written. It is applied to the checkpoint only
/// when the item is complete.
#[derive(Default)]
struct DeferredProgress {
    /// The number of bytes that the item has added to the file so far.
    file_bytes: u64,
    /// The offset of the item that follows in the queue.
    next_offset: u64,
}

impl ExportSink {
    /// Creates a sink that continues from `checkpoint` and advances it after each chunk.
    pub(super) fn new(
        writer: ChunkWriter,
        format: ExportEntryFormat,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        queue: DeferredKeys,
    ) -> Self {
        let other_losses = checkpoint.lock().losses.clone();
        let format = Arc::new(format);
        let mut chunk = PendingChunk::new(Arc::clone(&format));
        if let ExportEntryFormat::Csv(table) = &*format
            && checkpoint.lock().file_bytes == 0
        {
            table.write_header(&mut chunk.lines);
        }

        Self {
            writer,
            format,
            checkpoint,
            chunk,
            queue,
            current_deferred: DeferredProgress::default(),
            has_more_pages: true,
            defers_elements: false,
            other_losses,
        }
    }

    pub(super) fn format(&self) -> Arc<ExportEntryFormat> {
        Arc::clone(&self.format)
    }

    /// Records that the output lacks the data that `description` names.
    pub(super) fn record_loss(&mut self, description: String) {
        self.other_losses.insert(description);
        self.checkpoint.lock().losses = self.losses();
    }

    fn losses(&self) -> BTreeSet<String> {
        let mut losses = self.other_losses.clone();
        match &*self.format {
            ExportEntryFormat::Resp(writer) => losses.extend(writer.lock().losses.warnings()),
            _ => losses.extend(self.chunk.losses.warnings()),
        }
        losses
    }

    pub(super) fn write_page(
        mut self,
        page: &RawPage,
        origin: PageOrigin<'_>,
    ) -> anyhow::Result<Self> {
        self.has_more_pages = page.has_more();
        let names = page.redis_names()?;
        if matches!(*self.format, ExportEntryFormat::WithMetadata) {
            self.write_items(page.entries()?.iter(), &names, origin)?;
        } else {
            self.write_items(page.values()?.iter(), &names, origin)?;
        }
        Ok(self)
    }

    /// Writes the items of a page. The last chunk ends with the page.
    fn write_items(
        &mut self,
        items: impl Iterator<Item = impl PageItem>,
        redis_names: &HashMap<String, String>,
        origin: PageOrigin<'_>,
    ) -> anyhow::Result<()> {
        let mut hashes = PagedHashDetector::new(&self.format, origin);
        let mut items = items.peekable();

        while let Some(item) = items.next() {
            self.chunk.add(&item, redis_names, &mut hashes)?;

            let is_full = self.chunk.bytes() >= self.writer.chunk_bytes();
            let is_last_item = items.peek().is_none();
            if is_full || is_last_item {
                self.write_chunk(Some(&item.parse_key()?))?;
            }
        }
        Ok(())
    }

    /// Writes the pending chunk. `last_key` is the key of its last item, or `None` if the chunk
    /// only contains a CSV header.
    fn write_chunk(&mut self, last_key: Option<&Key>) -> anyhow::Result<()> {
        let chunk = &self.chunk;
        let mut deferred_end = self.checkpoint.lock().deferred_end;
        if !chunk.deferred_keys.is_empty() {
            deferred_end = self.queue.write(deferred_end, &chunk.deferred_keys)?;
        }
        if !chunk.deferred_lines.is_empty() {
            deferred_end = self.queue.write_lines(deferred_end, &chunk.deferred_lines)?;
        }
        let file_bytes = self.writer.write(&chunk.lines)?;

        let mut checkpoint = self.checkpoint.lock();
        checkpoint.entries += chunk.entries;
        checkpoint.bytes += chunk.lines.len() as u64;
        checkpoint.file_bytes += file_bytes;
        checkpoint.last_key = last_key.map(|key| key.as_str().to_owned());
        checkpoint.deferred_end = deferred_end;
        checkpoint.losses = self.losses();

        self.chunk.clear();
        Ok(())
    }

    /// Returns the next deferred item, or `None` if all have been written.
    pub(super) fn next_deferred(&mut self) -> anyhow::Result<Option<DeferredItem>> {
        let ExportCheckpoint { deferred_next, deferred_end, .. } = *self.checkpoint.lock();
        if deferred_next >= deferred_end {
            return Ok(None);
        }

        let (item, next_offset) = self.queue.read(deferred_next)?;
        self.current_deferred = DeferredProgress { file_bytes: 0, next_offset };
        Ok(Some(item))
    }

    /// Writes deferred lines as one chunk.
    pub(super) fn write_deferred_lines(mut self, lines: Vec<u8>) -> anyhow::Result<Self> {
        let entries = count_collections(&lines);
        let lines = self.format.convert_collection(lines)?;
        let file_bytes = self.writer.write(&lines)?;

        let mut checkpoint = self.checkpoint.lock();
        checkpoint.entries += entries;
        checkpoint.bytes += lines.len() as u64;
        checkpoint.file_bytes += file_bytes;
        checkpoint.deferred_next = self.current_deferred.next_offset;
        checkpoint.losses = self.losses();
        drop(checkpoint);

        Ok(self)
    }

    /// Adds a collection to the end of the queue.
    pub(super) fn defer_key(&mut self, key: &Key) -> anyhow::Result<()> {
        let end = self.checkpoint.lock().deferred_end;
        let end = self.queue.write(end, std::slice::from_ref(key))?;
        self.checkpoint.lock().deferred_end = end;
        Ok(())
    }

    /// Writes lines of the current collection as one chunk. The checkpoint covers the collection
    /// only when it is complete, so a resumed export reads it from the start.
    pub(super) fn write_collection(mut self, page: CollectionLines) -> anyhow::Result<Self> {
        let lines = self.format.convert_collection(page.lines)?;
        self.current_deferred.file_bytes += self.writer.write(&lines)?;

        let mut checkpoint = self.checkpoint.lock();
        // `bytes` only feeds the progress display, so it advances with every page. A resumed export
        // relies on `file_bytes` and `deferred_next`, which must wait for the last page.
        checkpoint.bytes += lines.len() as u64;
        if page.status == CollectionStatus::Exported {
            checkpoint.entries += 1;
        }
        if page.status != CollectionStatus::Unfinished {
            checkpoint.file_bytes += self.current_deferred.file_bytes;
            checkpoint.deferred_next = self.current_deferred.next_offset;
            checkpoint.losses = self.losses();
        }
        drop(checkpoint);

        Ok(self)
    }

    /// Writes a page of a snapshot's collection, or defers it if the listing is not finished.
    pub(super) fn write_elements(mut self, elements: ExportedElements) -> anyhow::Result<Self> {
        let ExportedElements { key, redis_name, expires_at, is_first, is_last, page, .. } =
            elements;
        let position = if is_first { PagePosition::First } else { PagePosition::Later };
        let encoder = CollectionEncoder { key, redis_name };
        let lines = encoder.encode_page(&page, expires_at.as_deref(), position)?;

        // Later collections follow the deferred ones, so that the same data gives the same output.
        self.defers_elements |= self.has_more_pages;
        if self.defers_elements {
            let end = self.checkpoint.lock().deferred_end;
            let end = self.queue.write_lines(end, &lines)?;
            self.checkpoint.lock().deferred_end = end;
            return Ok(self);
        }

        if is_first {
            self.current_deferred = DeferredProgress::default();
        }
        let status =
            if is_last { CollectionStatus::Exported } else { CollectionStatus::Unfinished };
        self.write_collection(CollectionLines { lines, status })
    }

    /// Writes all libraries as one chunk. Each of them counts as an entry.
    pub(super) fn write_libraries(mut self, lines: &[u8], count: u64) -> anyhow::Result<Self> {
        let file_bytes = self.writer.write(lines)?;

        let mut checkpoint = self.checkpoint.lock();
        checkpoint.entries += count;
        checkpoint.bytes += lines.len() as u64;
        checkpoint.file_bytes += file_bytes;
        checkpoint.has_written_libraries = true;
        drop(checkpoint);

        Ok(self)
    }

    /// Writes any buffered lines, and syncs the output.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        // Every page ends with a chunk, so only the CSV header of an empty export can be left.
        if !self.chunk.lines.is_empty() {
            self.write_chunk(None)?;
        }

        if self.checkpoint.lock().file_bytes == 0 && self.writer.is_compressed() {
            // Write an empty frame, because an empty file is not valid gzip or zstd.
            let frame_bytes = self.writer.write_compressed(b"")?;
            self.checkpoint.lock().file_bytes = frame_bytes;
        }

        self.writer.finish()
    }
}
