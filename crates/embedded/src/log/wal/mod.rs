//! `WriteAheadLog`: what each group of writes did, on disk before anybody is told of it, and before a state shows it.
//!
//! One record is one group (group commit): it is appended and synced, then applied. A state remembers the last record that it has, and after a
//! crash it takes the later ones from here (*replay*). The log owns its files, their form and their recovery. It must not know what its records
//! hold, nor what a state is.
//!
//! # Form
//!
//! A directory of segments (`segment.rs`) with records one after the other: a header (`record.rs`), the *heads*, the values, zeros up to the next
//! multiple of 8. Numbers are little-endian; checksums are CRC-32C (Castagnoli). What heads and values are is told in `../commit_record/codec.rs`.
//!
//! - A record names its predecessor by number and run, so that a log with a file that is missing, or of another store, is not taken for whole.
//! - Where a record is damaged and others follow, nothing is guessed: the start is refused, with file and offset (`recovery.rs`).
//! - The mark (`mark.rs`) says how far acknowledged writes went. So a log that was deleted or emptied is missed.
//! - Nothing is appended unless there is room for it on the disk.

mod closed;
mod log_reader;
pub(crate) mod mark;
mod preallocator;
mod reader;
mod record;
mod recovery;
mod segment;
mod stats;
#[cfg(test)]
mod tests;

use std::{io, os::unix::fs::FileExt as _, path::Path, sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_storage::create_private_dir;
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

pub use self::{
    closed::ClosedSegment,
    log_reader::{LogOffset, LogReader},
    reader::Record,
    recovery::Recovery,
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
    disk::{file_system::overwrites_in_place, full_disk::is_disk_full},
};

/// Records up to this size are written over zeros. Larger ones wait for the disk's rate, and their bytes would be written twice.
const SMALL_RECORD_BYTES: u64 = 64 << 10;
/// Larger parts of a record go to the file from where they are.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// A buffer that grew beyond this is not kept.
const BUFFER_BYTES_MAX: usize = 1 << 20;
const SYNC_METRIC: &str = "kvstore_log_sync_seconds";

/// A record was not appended, or may not have been.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// There is no room. Nothing was appended: it can be tried again.
    #[error("the log can't grow: {0}")]
    NoSpace(io::Error),
    /// Whether the record will be found is unknown. Nothing may be appended after it.
    #[error("{0}")]
    Failed(io::Error),
}

/// The log of one database, open for appending. One thread at a time.
pub struct WriteAheadLog {
    store: String,
    last: RecordId,
    /// The run of this opening.
    run: u64,
    current: PreparedSegment,
    /// Where the next record goes.
    offset: u64,
    /// How much of the current segment is large records.
    large_bytes: u64,
    closed: ClosedSegments,
    preallocator: Preallocator,
    /// Whether the next segment was asked for.
    is_next_requested: bool,
    zero_fills: bool,
    buffer: Vec<u8>,
    stats: Arc<LogStats>,
    sync_seconds: metrics::Histogram,
}

impl WriteAheadLog {
    /// Goes on after what was recovered, in a new segment.
    pub fn open(dir: &Path, store: &str, recovered: &Recovery) -> io::Result<Self> {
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
            store: store.to_owned(),
            last,
            run: getrandom::u64().map_err(io::Error::other)?,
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

    /// The last record.
    pub const fn last(&self) -> RecordId {
        self.last
    }

    /// The record that the next append will write.
    pub(crate) const fn next(&self) -> RecordId {
        RecordId { number: self.last.number + 1, incarnation: self.run }
    }

    /// Appends a record and waits until it is on disk.
    pub fn append<'a>(
        &mut self,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'a Bytes> + Clone,
    ) -> Result<RecordId, AppendError> {
        let no_space = |error: io::Error| AppendError::NoSpace(error);
        let sum = |sum, value: &Bytes| crc32c::crc32c_append(sum, value);
        let header = RecordHeader {
            id: self.next(),
            predecessor_run: self.last.incarnation,
            entry_headers_len: u32::try_from(entry_headers.len())
                .map_err(|error| no_space(io::Error::other(error)))?,
            entry_headers_checksum: crc32c::crc32c(entry_headers),
            values_len: values.clone().map(|value| value.len() as u64).sum(),
            values_checksum: values.clone().fold(0, sum),
        };
        let bytes = header.record_bytes();
        if self.offset > FIRST_RECORD && self.offset + bytes > SEGMENT_BYTES {
            self.next_segment().map_err(no_space)?;
        }
        self.allocate(bytes).map_err(no_space)?;
        if let Err(error) = self.write(&header, entry_headers, values) {
            // Not every file system keeps the room that it gave.
            return Err(if is_disk_full(&error) && self.erase_partial_record().is_ok() {
                no_space(error)
            } else {
                AppendError::Failed(error)
            });
        }
        let started = Instant::now();
        self.current.file.sync_data().map_err(AppendError::Failed)?;
        self.sync_seconds.record(started.elapsed());
        self.offset += bytes;
        self.stats.record_append(bytes);
        self.update_size_stats();
        self.large_bytes += if bytes > SMALL_RECORD_BYTES { bytes } else { 0 };
        self.last = header.id;
        if self.offset > SEGMENT_BYTES / 2 && !self.is_next_requested {
            self.is_next_requested = true;
            let zero_fill = if self.zero_fills && self.large_bytes < self.offset / 2 {
                ZeroFill::Zeros
            } else {
                ZeroFill::None
            };
            self.preallocator.request(self.next_name(), zero_fill);
        }
        Ok(header.id)
    }

    /// Where the next record begins, unless it begins the next segment.
    pub const fn end(&self) -> LogOffset {
        LogOffset { segment: self.current.name.number, offset: self.offset }
    }

    /// For reading beside this.
    pub fn reader(&self) -> LogReader {
        LogReader::new(self.current.name.path.parent().unwrap_or(Path::new("")), &self.store)
    }

    fn next_name(&self) -> SegmentName {
        SegmentName::new(
            self.current.name.path.parent().unwrap_or(Path::new("")),
            &self.store,
            self.current.name.number + 1,
        )
    }

    fn next_segment(&mut self) -> io::Result<()> {
        let next = self.preallocator.take(self.next_name())?;
        let before = std::mem::replace(&mut self.current, next);
        self.closed.push(&before.name, self.last.number, before.zeros_until.max(self.offset));
        (self.offset, self.large_bytes, self.is_next_requested) = (FIRST_RECORD, 0, false);
        Ok(())
    }

    /// Makes sure that the disk has room for the next record before a byte of it is written.
    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        let end = self.offset + bytes;
        if end <= self.current.zeros_until {
            return Ok(());
        }
        // Not every file system can tell. On a broken disk the write itself will fail.
        if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) =
            fallocate(&self.current.file, FallocateFlags::empty(), self.offset, bytes)
        {
            return Err(error.into());
        }
        if !self.zero_fills || bytes > SMALL_RECORD_BYTES {
            self.current.zeros_until = self.current.zeros_until.max(end);
            return Ok(());
        }
        // Nothing depends on zeros. Where there was no room for them, the record goes behind their end, and later ones must not be written over it.
        while self.current.zeros_until < end && self.current.add_zeros().is_ok() {}
        self.current.zeros_until = self.current.zeros_until.max(end);
        Ok(())
    }

    /// Whether the disk has room for a small record.
    pub(crate) fn has_space(&mut self) -> bool {
        self.allocate(SMALL_RECORD_BYTES).is_ok()
    }

    /// Makes sure that a record is not found of which only a part could be written.
    fn erase_partial_record(&self) -> io::Result<()> {
        self.current.file.write_all_at(&[0; HEADER_BYTES], self.offset)?;
        self.current.file.sync_data()
    }

    fn write<'a>(
        &mut self,
        header: &RecordHeader,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'a Bytes>,
    ) -> io::Result<()> {
        let (file, mut offset) = (&self.current.file, self.offset);
        let mut flush = |bytes: &[u8]| {
            file.write_all_at(bytes, offset)?;
            offset += bytes.len() as u64;
            io::Result::Ok(())
        };
        self.buffer.clear();
        self.buffer.extend_from_slice(&header.encode(self.current.name.seed(self.offset)));
        for part in std::iter::once(entry_headers).chain(values.map(|value| &value[..])) {
            if part.len() <= COPIED_BYTES_MAX {
                self.buffer.extend_from_slice(part);
            }
            if part.len() > COPIED_BYTES_MAX || self.buffer.len() > BUFFER_BYTES_MAX {
                flush(&self.buffer)?;
                self.buffer.clear();
            }
            if part.len() > COPIED_BYTES_MAX {
                flush(part)?;
            }
        }
        let written = HEADER_BYTES as u64 + u64::from(header.entry_headers_len) + header.values_len;
        self.buffer.extend((written..header.record_bytes()).map(|_| 0));
        flush(&self.buffer)?;
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        Ok(())
    }

    /// Deletes segments with nothing but records up to this one, unless they are kept for those who follow the changes.
    /// These give way where the disk is missing room.
    pub fn purge(&mut self, number: u64, retention: &ChangeRetention, missing_bytes: u64) {
        self.preallocator.delete(self.closed.purge(number, retention, missing_bytes));
        self.update_size_stats();
    }

    /// Its closed segments, oldest first.
    pub fn closed_segments(&self) -> Vec<ClosedSegment> {
        self.closed.to_vec()
    }

    /// Its figures, which can be read while it is held.
    pub fn stats(&self) -> Arc<LogStats> {
        Arc::clone(&self.stats)
    }

    fn update_size_stats(&self) {
        self.stats.record_size(self.closed.bytes() + self.offset, self.closed.oldest());
    }
}

const _: () =
    assert!(FIRST_RECORD.is_multiple_of(ALIGNMENT), "records begin at multiples of the alignment");
