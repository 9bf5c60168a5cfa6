//! The write-ahead log, which makes each commit group durable before it is acknowledged or becomes
//! visible.
//!
//! Each group is one record, which is appended, synced and then applied. The stored data remembers
//! the last record that it contains, and later records are replayed after a crash. This module owns
//! the log's files, their format and their recovery. It must not depend on the contents of records
//! or on the stored data.
//!
//! # Format
//!
//! The log is a directory of files called *segments* (`segment.rs`), each containing a sequence of
//! records. A record consists of a record header (`record.rs`), the entry headers, the values, and
//! zero padding to a multiple of 8 bytes. Numbers are little-endian, and checksums use CRC-32C
//! (Castagnoli). The *entry headers* are the encoded commit record without its values (see
//! `../commit_record/codec.rs`).
//!
//! - A record's ID consists of its number and its *incarnation*, which identifies one run of the
//!   log's writer. It is random and changes whenever the log is opened, whereas a cluster uses the
//!   Raft term. A crash or a restore can cause a number to be used twice, and the incarnation tells
//!   such records apart.
//! - Each record identifies its predecessor by its ID, which detects a missing file or a file from
//!   another store.
//! - If a corrupt record is followed by other records, startup fails and reports the file and
//!   offset (`recovery.rs`).
//! - The high-water mark (`mark.rs`) records the last acknowledged write, which detects a log that
//!   was deleted or emptied.
//! - A record is appended only after disk space has been allocated for it.
//!
//! # Disk space
//!
//! Once the current segment is half full, a background thread prepares the next
//! (`preallocator.rs`). A segment is *closed* when the log moves on, and only closed segments can
//! be deleted (*purged*).

mod active_segment;
mod closed;
mod corrupt_tail;
mod log_reader;
pub(crate) mod mark;
mod preallocator;
mod prepared_segment;
mod reader;
mod record;
mod record_sequence;
mod recovery;
mod segment;
mod segment_scan;
mod stats;
mod tail;
#[cfg(test)]
mod tests;

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use kvstore_storage::create_private_dir;

use self::{
    active_segment::{ActiveSegment, SMALL_RECORD_BYTES},
    closed::ClosedSegments,
    preallocator::Preallocator,
    prepared_segment::PreparedSegment,
    record::{ALIGNMENT, RecordHeader},
    segment::{FIRST_RECORD, SegmentName},
};
pub use self::{
    closed::ClosedSegment,
    log_reader::{LogOffset, LogReader},
    reader::RawWalRecord,
    recovery::WalRecovery,
    stats::LogStats,
};
pub(crate) use self::{log_reader::RecordReader, record::RecordId};
use crate::{
    config::ChangeRetention,
    disk::{file_system::overwrites_in_place, full_disk::is_disk_full},
    limits::SEGMENT_BYTES,
};

const SYNC_METRIC: &str = "kvstore_log_sync_seconds";

/// Larger parts of a record are written directly instead of being copied into the buffer.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// The buffer shrinks back to this size after each record.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// An error from appending a record.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The disk is full. Nothing was appended, so the append can be retried.
    #[error("the log cannot grow: {0}")]
    NoSpace(io::Error),
    /// It is unknown whether the record was appended. Nothing more may be appended.
    #[error("{0}")]
    Failed(io::Error),
}

/// The write-ahead log of one database, open for appending by one thread at a time.
pub struct WriteAheadLog {
    dir: PathBuf,
    store: String,
    last: RecordId,
    /// The random incarnation ID that was chosen when the log was opened.
    incarnation: u64,
    current: ActiveSegment,
    closed: ClosedSegments,
    preallocator: Preallocator,
    /// Whether preallocation of the next segment has been requested.
    is_next_requested: bool,
    buffer: Vec<u8>,
    stats: Arc<LogStats>,
    sync_seconds: metrics::Histogram,
}

impl WriteAheadLog {
    /// Opens the log for appending after the recovered records, in a new segment.
    pub fn open(dir: &Path, store: &str, recovered: &WalRecovery) -> io::Result<Self> {
        create_private_dir(dir)?;
        segment::sync_parent(dir)?;

        let (last, _) = recovered.last();
        let closed = ClosedSegments::read(dir, store, last.number)?;
        let name = SegmentName::new(dir, store, recovered.next_segment());

        metrics::describe_histogram!(
            SYNC_METRIC,
            metrics::Unit::Seconds,
            "Time to sync the write-ahead log or the Raft log to disk."
        );

        let log = Self {
            dir: dir.to_owned(),
            store: store.to_owned(),
            last,
            incarnation: getrandom::u64().map_err(io::Error::other)?,
            current: ActiveSegment::new(
                PreparedSegment::create(name, store)?,
                overwrites_in_place(dir),
            ),
            closed,
            preallocator: Preallocator::start(store.to_owned())?,
            is_next_requested: false,
            buffer: Vec::new(),
            stats: Arc::default(),
            sync_seconds: metrics::histogram!(SYNC_METRIC),
        };

        log.update_size_stats();
        Ok(log)
    }

    /// Returns the ID of the last record.
    pub const fn last(&self) -> RecordId {
        self.last
    }

    /// Returns the ID that the next record will get.
    pub(crate) const fn next(&self) -> RecordId {
        RecordId { number: self.last.number + 1, incarnation: self.incarnation }
    }

    /// Appends a record and waits until it is durable.
    pub fn append<'a>(
        &mut self,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'a Bytes> + Clone,
    ) -> Result<RecordId, AppendError> {
        // Building the header fails only for an oversized record. Nothing has been written at that
        // point, which is the guarantee of `NoSpace`.
        let header =
            self.next_header(entry_headers, values.clone()).map_err(AppendError::NoSpace)?;
        let bytes = header.record_bytes();
        self.make_room(bytes).map_err(AppendError::NoSpace)?;

        if let Err(error) = self.write(&header, entry_headers, values) {
            return Err(self.handle_write_error(error));
        }
        self.sync().map_err(AppendError::Failed)?;

        self.advance(header.id, bytes);
        self.request_next_segment_if_due();
        Ok(header.id)
    }

    /// Returns the header for a record with these contents that follows the last record.
    fn next_header<'a>(
        &self,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'a Bytes> + Clone,
    ) -> io::Result<RecordHeader> {
        Ok(RecordHeader {
            id: self.next(),
            predecessor_incarnation: self.last.incarnation,
            entry_headers_len: u32::try_from(entry_headers.len()).map_err(io::Error::other)?,
            entry_headers_checksum: crc32c::crc32c(entry_headers),
            values_len: values.clone().map(|value| value.len() as u64).sum(),
            values_checksum: values.fold(0, |sum, value| crc32c::crc32c_append(sum, value)),
        })
    }

    /// Allocates space for a record of this size, in a new segment if necessary.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        if self.current.is_too_full_for(bytes) {
            self.next_segment()?;
        } else if self.current.should_end_early(bytes) {
            // Disk space is low, and shorter segments can be deleted sooner. If no file can be
            // created, the current segment may still have space.
            let _ = self.next_segment();
        }

        self.current.allocate(bytes)
    }

    /// Closes the current segment and continues in the next one.
    fn next_segment(&mut self) -> io::Result<()> {
        let next = self.preallocator.take(self.next_name())?;
        let next = ActiveSegment::new(next, self.current.zero_fills);
        let previous = std::mem::replace(&mut self.current, next);
        self.closed.push(previous.name(), self.last.number, previous.file_bytes());
        self.is_next_requested = false;
        Ok(())
    }

    fn next_name(&self) -> SegmentName {
        SegmentName::new(&self.dir, &self.store, self.current.name().number + 1)
    }

    fn write<'a>(
        &mut self,
        header: &RecordHeader,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'a Bytes>,
    ) -> io::Result<()> {
        let offset = self.current.offset;
        let checksum_seed = self.current.name().seed(offset);
        let writer = RecordWriter::new(&self.current.prepared.file, offset, &mut self.buffer);
        writer.write(header, checksum_seed, entry_headers, values)
    }

    /// Classifies a failed write. The append can be retried only if the disk is full and the
    /// partial record could be erased.
    fn handle_write_error(&mut self, error: io::Error) -> AppendError {
        // On some file systems, a write can run out of space despite preallocation.
        if !is_disk_full(&error) {
            return AppendError::Failed(error);
        }

        match self.current.erase_partial_record() {
            Ok(()) => AppendError::NoSpace(error),
            Err(_) => AppendError::Failed(error),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let started = Instant::now();
        self.current.prepared.file.sync_data()?;
        self.sync_seconds.record(started.elapsed());
        Ok(())
    }

    /// Moves the end of the log past a record that has become durable.
    fn advance(&mut self, id: RecordId, bytes: u64) {
        self.last = id;
        self.current.advance(bytes);
        self.stats.record_append(bytes);
        self.update_size_stats();
    }

    /// Starts preallocating the next segment once the current one is more than half full.
    fn request_next_segment_if_due(&mut self) {
        if self.is_next_requested || self.current.offset <= SEGMENT_BYTES / 2 {
            return;
        }

        self.is_next_requested = true;
        self.preallocator.request(self.next_name(), self.current.zero_fill_for_next());
    }

    /// Returns the offset of the next record, unless that record starts a new segment.
    pub const fn end(&self) -> LogOffset {
        LogOffset { segment: self.current.name().number, offset: self.current.offset }
    }

    /// Returns a reader that can be used concurrently with appends.
    pub fn reader(&self) -> LogReader {
        LogReader::new(&self.dir, &self.store)
    }

    /// Returns whether the disk has space for a small record.
    pub(crate) fn has_space(&mut self) -> bool {
        self.current.allocate(SMALL_RECORD_BYTES).is_ok()
    }

    /// Deletes segments that contain only records up to `number`, unless they are retained for
    /// watchers. Retained segments are also deleted as needed to free `shortfall_bytes`.
    pub fn purge(&mut self, number: u64, retention: &ChangeRetention, shortfall_bytes: u64) {
        let closed_retention = self.retention_of_closed_segments(retention);
        let obsolete = self.closed.purge(number, &closed_retention, shortfall_bytes);
        self.preallocator.delete(obsolete);
        self.update_size_stats();
    }

    /// Returns whether flushing the storage engine would allow a segment to be deleted. The engine
    /// has flushed the records up to `flushed_until`. Overwrites of one key barely fill the
    /// engine's write buffers, so they may never trigger an automatic flush.
    pub(crate) fn needs_flush(
        &self,
        flushed_until: u64,
        retention: &ChangeRetention,
        shortfall_bytes: u64,
    ) -> bool {
        let Some(later_bytes) = self.closed.bytes_after_first_unflushed(flushed_until) else {
            return false;
        };

        // Retention keeps the newest bytes of the log. If the later segments alone have that many,
        // the first unflushed segment is kept only because it has not been flushed.
        let is_outside_retention =
            later_bytes >= self.retention_of_closed_segments(retention).bytes;
        shortfall_bytes > 0 || is_outside_retention
    }

    /// Returns the part of the retention that the current segment does not cover.
    const fn retention_of_closed_segments(&self, retention: &ChangeRetention) -> ChangeRetention {
        ChangeRetention { bytes: retention.bytes.saturating_sub(self.current.offset), ..*retention }
    }

    /// Returns the closed segments, oldest first.
    pub fn closed_segments(&self) -> Vec<ClosedSegment> {
        self.closed.to_vec()
    }

    /// Returns the log's statistics, which can be read without locking the log.
    pub fn stats(&self) -> Arc<LogStats> {
        Arc::clone(&self.stats)
    }

    fn update_size_stats(&self) {
        self.stats
            .record_size(self.closed.bytes() + self.current.offset, self.closed.retained_since());
    }
}

/// Writes the bytes of one log record to a file. Small parts are collected in a buffer to save
/// system calls, and large parts are written directly.
struct RecordWriter<'a> {
    file: &'a File,
    /// The file offset of the first buffered byte.
    offset: u64,
    buffer: &'a mut Vec<u8>,
}

impl<'a> RecordWriter<'a> {
    /// Starts a record at `offset`. The caller reuses `buffer` for each record.
    fn new(file: &'a File, offset: u64, buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        Self { file, offset, buffer }
    }

    /// Writes the record header, whose checksum starts from `checksum_seed`, and then the entry
    /// headers, the values and the zero padding.
    fn write<'v>(
        mut self,
        header: &RecordHeader,
        checksum_seed: u32,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'v Bytes>,
    ) -> io::Result<()> {
        let end = self.offset + header.record_bytes();
        self.buffer.extend_from_slice(&header.encode(checksum_seed));
        self.add_part(entry_headers)?;
        for value in values {
            self.add_part(value)?;
        }

        let unpadded_end = self.offset + self.buffer.len() as u64;
        self.buffer.extend((unpadded_end..end).map(|_| 0));
        self.file.write_all_at(self.buffer, self.offset)?;

        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        Ok(())
    }

    fn add_part(&mut self, part: &[u8]) -> io::Result<()> {
        if part.len() > COPIED_BYTES_MAX {
            self.write_buffer()?;
            self.file.write_all_at(part, self.offset)?;
            self.offset += part.len() as u64;
            return Ok(());
        }

        self.buffer.extend_from_slice(part);
        if self.buffer.len() > BUFFER_BYTES_MAX {
            self.write_buffer()?;
        }
        Ok(())
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.file.write_all_at(self.buffer, self.offset)?;
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

const _: () = assert!(
    FIRST_RECORD.is_multiple_of(ALIGNMENT),
    "records must start at a multiple of the alignment"
);
