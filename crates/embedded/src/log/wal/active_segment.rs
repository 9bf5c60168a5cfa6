//! The segment to which records are being appended, and its disk space.
//!
//! Syncing a record is faster if the record overwrites zeros that are already on disk. The segment
//! therefore has records up to `offset`, and prepared space from there up to `zeros_until`.

use std::io;

use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use super::{
    preallocator::ZeroFill,
    prepared_segment::PreparedSegment,
    segment::{FIRST_RECORD, SegmentName},
};
use crate::{
    disk::usage::free_bytes_at,
    limits::{SEGMENT_BYTES, SHORT_SEGMENT_BYTES, SHORT_SEGMENT_FREE_BYTES},
};

/// Records up to this size are written over pre-zeroed space. Larger records are limited by disk
/// throughput, so zeroing would only double the bytes written.
pub(super) const SMALL_RECORD_BYTES: u64 = 64 << 10;

pub(super) struct ActiveSegment {
    pub(super) prepared: PreparedSegment,
    /// The offset of the next record.
    pub(super) offset: u64,
    /// The bytes that belong to large records.
    large_bytes: u64,
    /// Whether the file system benefits from segments that are filled with zeros in advance.
    pub(super) zero_fills: bool,
}

impl ActiveSegment {
    pub(super) const fn new(prepared: PreparedSegment, zero_fills: bool) -> Self {
        Self { prepared, offset: FIRST_RECORD, large_bytes: 0, zero_fills }
    }

    pub(super) const fn name(&self) -> &SegmentName {
        &self.prepared.name
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.prepared.zeros_until.max(self.offset)
    }

    /// Returns whether a record of this size must go into a new segment. An empty segment accepts a
    /// record of any size.
    pub(super) const fn is_too_full_for(&self, bytes: u64) -> bool {
        self.has_records() && self.offset + bytes > SEGMENT_BYTES
    }

    const fn has_records(&self) -> bool {
        self.offset > FIRST_RECORD
    }

    /// Returns whether to start a new segment for a record of this size because disk space is low.
    /// Only a closed segment can be deleted, so shorter segments free space sooner.
    pub(super) fn should_end_early(&self, bytes: u64) -> bool {
        // Measuring the free space takes a system call, so it is done only for a record that
        // reaches the next multiple of the short size.
        let reaches_multiple = self.offset % SHORT_SEGMENT_BYTES + bytes >= SHORT_SEGMENT_BYTES;
        if !self.has_records() || !reaches_multiple {
            return false;
        }

        free_bytes_at(&self.prepared.name.path) < SHORT_SEGMENT_FREE_BYTES
    }

    /// Allocates disk space for the next record before any of it is written.
    pub(super) fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        let end = self.offset + bytes;
        if end <= self.prepared.zeros_until {
            return Ok(());
        }

        // Ignore other errors. Some file systems do not support `fallocate`, and on a broken disk
        // the write itself will fail.
        let allocated = fallocate(&self.prepared.file, FallocateFlags::empty(), self.offset, bytes);
        if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) = allocated {
            return Err(error.into());
        }

        if self.zero_fills && bytes <= SMALL_RECORD_BYTES {
            self.zero_fill_until(end);
        }

        // If zeroing was skipped or failed, the record is written past the zeroed region. Advance
        // `zeros_until` anyway, to keep later zeroing from overwriting the record.
        self.prepared.zeros_until = self.prepared.zeros_until.max(end);
        Ok(())
    }

    /// Extends the zeroed region to at least `end`. Zeroing is only an optimization, so this gives
    /// up at the first error.
    fn zero_fill_until(&mut self, end: u64) {
        while self.prepared.zeros_until < end {
            let Ok(()) = self.prepared.add_zeros() else { return };
        }
    }

    /// Removes a partially written record. Later records may not overwrite all of it, and recovery
    /// would take the remainder for corruption.
    pub(super) fn erase_partial_record(&mut self) -> io::Result<()> {
        self.prepared.file.set_len(self.offset)?;
        self.prepared.zeros_until = self.offset;
        self.prepared.file.sync_data()
    }

    /// Moves the end of the segment past a record that has become durable.
    pub(super) const fn advance(&mut self, bytes: u64) {
        self.offset += bytes;
        if bytes > SMALL_RECORD_BYTES {
            self.large_bytes += bytes;
        }
    }

    /// Decides from the records so far whether the next segment is worth filling with zeros.
    pub(super) const fn zero_fill_for_next(&self) -> ZeroFill {
        let has_mostly_small_records = self.large_bytes < self.offset / 2;
        if self.zero_fills && has_mostly_small_records { ZeroFill::Zeros } else { ZeroFill::None }
    }
}
