//! The write-ahead log, which makes each commit group durable before it is acknowledged or becomes
//! visible.
//!
//! Each group is one record, which is appended, synced and then applied. The state remembers the
//! last record that it contains, and later records are replayed after a crash. This module owns the
//! log's files, their format and their recovery. It must not depend on the contents of records or
//! on the state.
//!
//! # Format
//!
//! The log is a directory of segments (`segment.rs`), each containing a sequence of records. A
//! record consists of a record header (`record.rs`), the entry headers, the values, and zero
//! padding to a multiple of 8 bytes. Numbers are little-endian, and checksums use CRC-32C
//! (Castagnoli). The *entry headers* are the encoded commit record without its values (see
//! `../commit_record/codec.rs`).
//!
//! - Each record identifies its predecessor by number and by incarnation, a random ID that changes
//!   whenever the log is opened. This detects a missing file or a file from another store.
//! - If a corrupt record is followed by other records, startup fails and reports the file and
//!   offset (`recovery.rs`).
//! - The high-water mark (`mark.rs`) records the last acknowledged write, which detects a log that
//!   was deleted or emptied.
//! - A record is appended only after disk space has been allocated for it.
//!
//! # Disk space
//!
//! Syncing a record is faster if the record overwrites zeros that are already on disk. The current
//! segment therefore has records up to `offset`, and prepared space from there up to `zeros_until`.
//! Once the segment is half full, a background thread prepares the next one (`preallocator.rs`).
//! A segment is *closed* when the log moves on, and only closed segments can be deleted (*purged*).

mod closed;
mod log_reader;
pub(crate) mod mark;
mod preallocator;
mod reader;
mod record;
mod recovery;
mod segment;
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
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

pub use self::{
    closed::ClosedSegment,
    log_reader::{LogOffset, LogReader},
    reader::RawWalRecord,
    recovery::WalRecovery,
    stats::LogStats,
};
use self::{
    closed::ClosedSegments,
    preallocator::{Preallocator, PreparedSegment, ZeroFill},
    record::{ALIGNMENT, HEADER_BYTES, RecordHeader},
    segment::{FIRST_RECORD, SegmentName},
};
pub(crate) use self::{log_reader::RecordReader, record::RecordId, segment::SEGMENT_BYTES};
use crate::{
    config::ChangeRetention,
    disk::{file_system::overwrites_in_place, full_disk::is_disk_full, usage::free_bytes_at},
    limits::{SHORT_SEGMENT_BYTES, SHORT_SEGMENT_FREE_BYTES},
};

/// Records up to this size are written over pre-zeroed space. Larger records are limited by disk
/// throughput, so zeroing would only double the bytes written.
const SMALL_RECORD_BYTES: u64 = 64 << 10;
/// Larger parts of a record are written directly instead of being copied into the buffer.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// The buffer shrinks back to this size after each record.
const BUFFER_BYTES_MAX: usize = 1 << 20;
const SYNC_METRIC: &str = "kvstore_log_sync_seconds";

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
    current: PreparedSegment,
    /// The offset of the next record in the current segment.
    offset: u64,
    /// The bytes in the current segment that belong to large records.
    large_bytes: u64,
    closed: ClosedSegments,
    preallocator: Preallocator,
    /// Whether preallocation of the next segment has been requested.
    is_next_requested: bool,
    /// Whether the file system benefits from segments that are filled with zeros in advance.
    zero_fills: bool,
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
            current: PreparedSegment { file: name.create(store)?, name, zeros_until: FIRST_RECORD },
            offset: FIRST_RECORD,
            large_bytes: 0,
            closed,
            preallocator: Preallocator::start(store.to_owned())?,
            is_next_requested: false,
            zero_fills: overwrites_in_place(dir),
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

    /// Returns the offset of the next record, unless that record starts a new segment.
    pub const fn end(&self) -> LogOffset {
        LogOffset { segment: self.current.name.number, offset: self.offset }
    }

    /// Returns a reader that can be used concurrently with appends.
    pub fn reader(&self) -> LogReader {
        LogReader::new(&self.dir, &self.store)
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
        let is_segment_full = self.segment_has_records() && self.offset + bytes > SEGMENT_BYTES;
        if is_segment_full {
            self.next_segment()?;
        } else if self.should_end_early(bytes) {
            // If no file can be created, the current segment may still have space.
            let _ = self.next_segment();
        }

        self.allocate(bytes)
    }

    /// Classifies a failed write. The append can be retried only if the disk is full and the
    /// partial record could be erased.
    fn handle_write_error(&mut self, error: io::Error) -> AppendError {
        // On some file systems, a write can run out of space despite preallocation.
        if !is_disk_full(&error) {
            return AppendError::Failed(error);
        }

        match self.erase_partial_record() {
            Ok(()) => AppendError::NoSpace(error),
            Err(_) => AppendError::Failed(error),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let started = Instant::now();
        self.current.file.sync_data()?;
        self.sync_seconds.record(started.elapsed());
        Ok(())
    }

    /// Moves the end of the log past a record that has become durable.
    fn advance(&mut self, id: RecordId, bytes: u64) {
        self.last = id;
        self.offset += bytes;
        if bytes > SMALL_RECORD_BYTES {
            self.large_bytes += bytes;
        }

        self.stats.record_append(bytes);
        self.update_size_stats();
    }

    /// Starts preallocating the next segment once the current one is more than half full.
    fn request_next_segment_if_due(&mut self) {
        if self.is_next_requested || self.offset <= SEGMENT_BYTES / 2 {
            return;
        }

        let has_mostly_small_records = self.large_bytes < self.offset / 2;
        let zero_fill = if self.zero_fills && has_mostly_small_records {
            ZeroFill::Zeros
        } else {
            ZeroFill::None
        };
        self.is_next_requested = true;
        self.preallocator.request(self.next_name(), zero_fill);
    }

    const fn segment_has_records(&self) -> bool {
        self.offset > FIRST_RECORD
    }

    /// Returns whether to start a new segment for a record of this size because disk space is low.
    /// Only a closed segment can be deleted, so shorter segments free space sooner.
    fn should_end_early(&self, bytes: u64) -> bool {
        // Measuring the free space takes a system call, so it is done only for a record that
        // reaches the next multiple of the short size.
        let reaches_multiple = self.offset % SHORT_SEGMENT_BYTES + bytes >= SHORT_SEGMENT_BYTES;
        if !self.segment_has_records() || !reaches_multiple {
            return false;
        }

        free_bytes_at(&self.current.name.path) < SHORT_SEGMENT_FREE_BYTES
    }

    fn next_name(&self) -> SegmentName {
        SegmentName::new(&self.dir, &self.store, self.current.name.number + 1)
    }

    /// Closes the current segment and continues in the next one.
    fn next_segment(&mut self) -> io::Result<()> {
        let next = self.preallocator.take(self.next_name())?;
        let previous = std::mem::replace(&mut self.current, next);
        let file_bytes = previous.zeros_until.max(self.offset);
        self.closed.push(&previous.name, self.last.number, file_bytes);

        self.offset = FIRST_RECORD;
        self.large_bytes = 0;
        self.is_next_requested = false;
        Ok(())
    }

    /// Allocates disk space for the next record before any of it is written.
    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        let end = self.offset + bytes;
        if end <= self.current.zeros_until {
            return Ok(());
        }

        // Ignore other errors. Some file systems do not support `fallocate`, and on a broken disk
        // the write itself will fail.
        let allocated = fallocate(&self.current.file, FallocateFlags::empty(), self.offset, bytes);
        if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) = allocated {
            return Err(error.into());
        }

        if self.zero_fills && bytes <= SMALL_RECORD_BYTES {
            self.zero_fill_until(end);
        }

        // If zeroing was skipped or failed, the record is written past the zeroed region. Advance
        // `zeros_until` anyway, to keep later zeroing from overwriting the record.
        self.current.zeros_until = self.current.zeros_until.max(end);
        Ok(())
    }

    /// Extends the zeroed region to at least `end`. Zeroing is only an optimization, so this gives
    /// up at the first error.
    fn zero_fill_until(&mut self, end: u64) {
        while self.current.zeros_until < end {
            let Ok(()) = self.current.add_zeros() else { return };
        }
    }

    /// Returns whether the disk has space for a small record.
    pub(crate) fn has_space(&mut self) -> bool {
        self.allocate(SMALL_RECORD_BYTES).is_ok()
    }

    /// Removes a partially written record. Later records may not overwrite all of it, and recovery
    /// would take the remainder for corruption.
    fn erase_partial_record(&mut self) -> io::Result<()> {
        self.current.file.set_len(self.offset)?;
        self.current.zeros_until = self.offset;
        self.current.file.sync_data()
    }

    /// Writes a record at the end of the log. Small parts are collected in the buffer to save
    /// system calls, and large parts are written directly.
    fn write<'a>(
        &mut self,
        header: &RecordHeader,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'a Bytes>,
    ) -> io::Result<()> {
        let file = &self.current.file;
        let mut offset = self.offset;
        self.buffer.clear();
        self.buffer.extend_from_slice(&header.encode(self.current.name.seed(offset)));

        for part in std::iter::once(entry_headers).chain(values.map(|value| &value[..])) {
            if part.len() > COPIED_BYTES_MAX {
                write_and_clear(file, &mut self.buffer, &mut offset)?;
                write_and_advance(file, part, &mut offset)?;
                continue;
            }

            self.buffer.extend_from_slice(part);
            if self.buffer.len() > BUFFER_BYTES_MAX {
                write_and_clear(file, &mut self.buffer, &mut offset)?;
            }
        }

        let unpadded_bytes =
            HEADER_BYTES as u64 + u64::from(header.entry_headers_len) + header.values_len;
        let padding = (unpadded_bytes..header.record_bytes()).map(|_| 0);
        self.buffer.extend(padding);
        write_and_advance(file, &self.buffer, &mut offset)?;

        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        Ok(())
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

        let is_outside_retention =
            later_bytes >= self.retention_of_closed_segments(retention).bytes;
        shortfall_bytes > 0 || is_outside_retention
    }

    /// Returns the part of the retention that the current segment does not cover.
    const fn retention_of_closed_segments(&self, retention: &ChangeRetention) -> ChangeRetention {
        ChangeRetention { bytes: retention.bytes.saturating_sub(self.offset), ..*retention }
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
        self.stats.record_size(self.closed.bytes() + self.offset, self.closed.retained_since());
    }
}

/// Writes `bytes` at `offset` and moves `offset` past them.
fn write_and_advance(file: &File, bytes: &[u8], offset: &mut u64) -> io::Result<()> {
    file.write_all_at(bytes, *offset)?;
    *offset += bytes.len() as u64;
    Ok(())
}

/// Like [`write_and_advance`], but also empties the buffer.
fn write_and_clear(file: &File, buffer: &mut Vec<u8>, offset: &mut u64) -> io::Result<()> {
    write_and_advance(file, buffer, offset)?;
    buffer.clear();
    Ok(())
}

const _: () = assert!(
    FIRST_RECORD.is_multiple_of(ALIGNMENT),
    "records must start at a multiple of the alignment"
);
