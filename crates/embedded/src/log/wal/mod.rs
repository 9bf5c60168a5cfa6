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

mod ahead;
mod closed;
mod figures;
mod log_reader;
pub(crate) mod mark;
mod reader;
mod record;
mod recovery;
mod segment;
#[cfg(test)]
mod tests;

use std::{io, os::unix::fs::FileExt as _, path::Path, sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_storage::create_private_dir;
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use self::{
    ahead::{Ahead, Filling, Prepared},
    closed::ClosedSegments,
    record::{ALIGNMENT, HEADER_BYTES, Header},
    segment::{FIRST_RECORD, Name},
};
pub use self::{
    closed::ClosedSegment,
    figures::LogFigures,
    log_reader::{LogOffset, LogReader},
    reader::Record,
    recovery::Recovery,
};
pub(crate) use self::{log_reader::Records, record::RecordId, segment::SEGMENT_BYTES};
use crate::{
    config::ChangesKept,
    disk::{file_system::overwrites_in_place, full_disk::is_full},
};

/// Records up to this size are written over zeros. Larger ones wait for the disk's rate, and their bytes would be written twice.
const SMALL_BYTES: u64 = 64 << 10;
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
    NoRoom(io::Error),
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
    current: Prepared,
    /// Where the next record goes.
    at: u64,
    /// How much of the current segment is large records.
    large_bytes: u64,
    closed: ClosedSegments,
    ahead: Ahead,
    /// Whether the next segment was asked for.
    is_next_wanted: bool,
    fills: bool,
    buffer: Vec<u8>,
    figures: Arc<LogFigures>,
    sync_seconds: metrics::Histogram,
}

impl WriteAheadLog {
    /// Goes on after what was recovered, in a new segment.
    pub fn begin(dir: &Path, store: &str, recovered: &Recovery) -> io::Result<Self> {
        create_private_dir(dir)?;
        segment::sync_parent(dir)?;
        let (last, _) = recovered.last();
        let closed = ClosedSegments::read(dir, store, last.number)?;
        let name = Name::new(dir, store, recovered.next_segment());
        metrics::describe_histogram!(
            SYNC_METRIC,
            metrics::Unit::Seconds,
            "Time to sync the write-ahead log or the Raft log to disk."
        );
        let log = Self {
            store: store.to_owned(),
            last,
            run: getrandom::u64().map_err(io::Error::other)?,
            current: Prepared { file: name.create(store)?, name, zeros_until: FIRST_RECORD },
            at: FIRST_RECORD,
            large_bytes: 0,
            closed,
            ahead: Ahead::start(store.to_owned())?,
            is_next_wanted: false,
            fills: overwrites_in_place(dir),
            buffer: Vec::new(),
            figures: Arc::default(),
            sync_seconds: metrics::histogram!(SYNC_METRIC),
        };
        log.note_size();
        Ok(log)
    }

    /// The last record.
    pub const fn last(&self) -> RecordId {
        self.last
    }

    /// The record that the next append will write.
    pub(crate) const fn next(&self) -> RecordId {
        RecordId { number: self.last.number + 1, run: self.run }
    }

    /// Appends a record and waits until it is on disk.
    pub fn append<'a>(
        &mut self,
        heads: &[u8],
        values: impl Iterator<Item = &'a Bytes> + Clone,
    ) -> Result<RecordId, AppendError> {
        let no_room = |error: io::Error| AppendError::NoRoom(error);
        let sum = |sum, value: &Bytes| crc32c::crc32c_append(sum, value);
        let header = Header {
            id: self.next(),
            predecessor_run: self.last.run,
            heads_len: u32::try_from(heads.len())
                .map_err(|error| no_room(io::Error::other(error)))?,
            heads_sum: crc32c::crc32c(heads),
            values_len: values.clone().map(|value| value.len() as u64).sum(),
            values_sum: values.clone().fold(0, sum),
        };
        let bytes = header.record_bytes();
        if self.at > FIRST_RECORD && self.at + bytes > SEGMENT_BYTES {
            self.next_segment().map_err(no_room)?;
        }
        self.make_room(bytes).map_err(no_room)?;
        if let Err(error) = self.write(&header, heads, values) {
            // Not every file system keeps the room that it gave.
            return Err(if is_full(&error) && self.take_back().is_ok() {
                no_room(error)
            } else {
                AppendError::Failed(error)
            });
        }
        let began = Instant::now();
        self.current.file.sync_data().map_err(AppendError::Failed)?;
        self.sync_seconds.record(began.elapsed());
        self.at += bytes;
        self.figures.note_appended(bytes);
        self.note_size();
        self.large_bytes += if bytes > SMALL_BYTES { bytes } else { 0 };
        self.last = header.id;
        if self.at > SEGMENT_BYTES / 2 && !self.is_next_wanted {
            self.is_next_wanted = true;
            let filling = if self.fills && self.large_bytes < self.at / 2 {
                Filling::Zeros
            } else {
                Filling::None
            };
            self.ahead.want(self.next_name(), filling);
        }
        Ok(header.id)
    }

    /// Where the next record begins, unless it begins the next segment.
    pub const fn end(&self) -> LogOffset {
        LogOffset { segment: self.current.name.number, offset: self.at }
    }

    /// For reading beside this.
    pub fn reader(&self) -> LogReader {
        LogReader::new(self.current.name.path.parent().unwrap_or(Path::new("")), &self.store)
    }

    fn next_name(&self) -> Name {
        Name::new(
            self.current.name.path.parent().unwrap_or(Path::new("")),
            &self.store,
            self.current.name.number + 1,
        )
    }

    fn next_segment(&mut self) -> io::Result<()> {
        let next = self.ahead.take(self.next_name())?;
        let before = std::mem::replace(&mut self.current, next);
        self.closed.push(&before.name, self.last.number, before.zeros_until.max(self.at));
        (self.at, self.large_bytes, self.is_next_wanted) = (FIRST_RECORD, 0, false);
        Ok(())
    }

    /// Makes sure that the disk has room for the next record before a byte of it is written.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        let end = self.at + bytes;
        if end <= self.current.zeros_until {
            return Ok(());
        }
        // Not every file system can tell. On a broken disk the write itself will fail.
        if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) =
            fallocate(&self.current.file, FallocateFlags::empty(), self.at, bytes)
        {
            return Err(error.into());
        }
        if !self.fills || bytes > SMALL_BYTES {
            self.current.zeros_until = self.current.zeros_until.max(end);
            return Ok(());
        }
        // Nothing depends on zeros. Where there was no room for them, the record goes behind their end, and later ones must not be written over it.
        while self.current.zeros_until < end && self.current.add_zeros().is_ok() {}
        self.current.zeros_until = self.current.zeros_until.max(end);
        Ok(())
    }

    /// Whether the disk has room for a small record.
    pub(crate) fn has_room(&mut self) -> bool {
        self.make_room(SMALL_BYTES).is_ok()
    }

    /// Makes sure that a record is not found of which only a part could be written.
    fn take_back(&self) -> io::Result<()> {
        self.current.file.write_all_at(&[0; HEADER_BYTES], self.at)?;
        self.current.file.sync_data()
    }

    fn write<'a>(
        &mut self,
        header: &Header,
        heads: &[u8],
        values: impl Iterator<Item = &'a Bytes>,
    ) -> io::Result<()> {
        let (file, mut at) = (&self.current.file, self.at);
        let mut flush = |bytes: &[u8]| {
            file.write_all_at(bytes, at)?;
            at += bytes.len() as u64;
            io::Result::Ok(())
        };
        self.buffer.clear();
        self.buffer.extend_from_slice(&header.encode(self.current.name.seed(self.at)));
        for part in std::iter::once(heads).chain(values.map(|value| &value[..])) {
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
        let written = HEADER_BYTES as u64 + u64::from(header.heads_len) + header.values_len;
        self.buffer.extend((written..header.record_bytes()).map(|_| 0));
        flush(&self.buffer)?;
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        Ok(())
    }

    /// Deletes segments with nothing but records up to this one, unless they are kept for those who follow the changes.
    /// These give way where the disk is missing room.
    pub fn purge(&mut self, number: u64, kept: &ChangesKept, missing_bytes: u64) {
        self.ahead.delete(self.closed.purge(number, kept, missing_bytes));
        self.note_size();
    }

    /// Its closed segments, oldest first.
    pub fn closed_segments(&self) -> Vec<ClosedSegment> {
        self.closed.to_vec()
    }

    /// Its figures, which can be read while it is held.
    pub fn figures(&self) -> Arc<LogFigures> {
        Arc::clone(&self.figures)
    }

    fn note_size(&self) {
        self.figures.note_size(self.closed.bytes() + self.at, self.closed.oldest());
    }
}

const _: () =
    assert!(FIRST_RECORD.is_multiple_of(ALIGNMENT), "records begin at multiples of the alignment");
