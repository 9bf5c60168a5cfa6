//! Finds the entries of the Raft log in its files.
//!
//! Entries are identified by their index, and [records](crate::raft::raft_log) by their number. A
//! record holds any number of entries. Only about one record in every 64 KiB is indexed, so a read
//! starts at the nearest indexed record at or before the entry that it needs.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use kvstore_embedded::replication::{ClosedSegment, LogOffset};

use crate::raft::raft_log::update::{RecordLocation, RecordSpan};

/// The approximate distance between two indexed records.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;

/// A closed log file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogFile {
    /// Deleting this file requires purging all entries before this index.
    pub(crate) end: u64,
    /// The total size of the older files.
    pub(crate) earlier_bytes: u64,
    /// The total size of the newer files.
    pub(crate) later_bytes: u64,
    /// The time since the file was closed.
    pub(crate) age: Duration,
}

#[derive(Default)]
pub(super) struct SparseIndex {
    /// Maps the index of a record's first entry to the location of the record.
    locations: BTreeMap<u64, RecordLocation>,
    /// The number of the last record that is no longer needed.
    deletable: u64,
}

impl SparseIndex {
    /// Adds a record whose first entry is `first`, unless it is close to the last indexed record.
    pub(super) fn add(&mut self, first: u64, location: RecordLocation) {
        match self.locations.last_key_value() {
            Some((_, last)) if is_within(INDEX_INTERVAL_BYTES, last.start, location.start) => {
                return;
            }
            Some(_) => {}
            // This is the first indexed record, so no read can start before it.
            None => self.mark_deletable_before(location),
        }
        self.locations.insert(first, location);
    }

    /// Forgets the records that start at or after the entry `end`.
    pub(super) fn truncate(&mut self, end: u64) {
        drop(self.locations.split_off(&end));
    }

    /// Makes the records deletable that precede the one from which `first_remaining` is read.
    pub(super) fn purge_before(&mut self, first_remaining: u64) {
        if let Some((&first, &location)) = self.locations.range(..=first_remaining).next_back() {
            self.mark_deletable_before(location);
            self.locations = self.locations.split_off(&first);
        }
    }

    /// Makes all indexed records deletable. If one were left in the index, its file would appear
    /// to be needed forever, and no later file could be deleted.
    pub(super) fn clear(&mut self) {
        if let Some((_, last)) = std::mem::take(&mut self.locations).pop_last() {
            self.deletable = self.deletable.max(last.number);
        }
    }

    fn mark_deletable_before(&mut self, location: RecordLocation) {
        self.deletable = self.deletable.max(location.number.saturating_sub(1));
    }

    pub(super) const fn deletable(&self) -> u64 {
        self.deletable
    }

    pub(super) fn first_index(&self) -> Option<u64> {
        self.locations.first_key_value().map(|(first, _)| *first)
    }

    /// Returns the records that contain the entries of `range`, or `None` if the sparse index
    /// starts after the range does.
    pub(super) fn locate(&self, range: &Range<u64>) -> Option<RecordSpan> {
        let (_, first) = self.locations.range(..=range.start).next_back()?;
        let before = self.locations.range(range.end..).next().map(|(_, location)| location.number);
        Some(RecordSpan { start: first.start, before })
    }

    /// Returns the first entry of the first indexed record that is `chunk_bytes` after the entry
    /// `from`, or in another file.
    pub(super) fn chunk_end(&self, from: u64, chunk_bytes: u64) -> Option<u64> {
        let Some((_, first)) = self.locations.range(..=from).next_back() else {
            return self.first_index();
        };

        let mut later_records = self.locations.range(from + 1..);
        let (end, _) =
            later_records.find(|(_, later)| !is_within(chunk_bytes, first.start, later.start))?;
        Some(*end)
    }

    /// Describes the closed files, oldest first. A file is omitted if no later file contains
    /// entries, because its `end` is taken from the first entry in a later file.
    pub(super) fn describe_files(
        &self,
        closed: &[ClosedSegment],
        open_bytes: u64,
    ) -> impl Iterator<Item = LogFile> {
        let all_bytes = open_bytes + closed.iter().map(|file| file.bytes).sum::<u64>();
        let mut locations = self.locations.iter().peekable();
        let mut bytes_so_far = 0;

        closed.iter().map_while(move |file| {
            // Advance to the first indexed record in a later file.
            while locations.next_if(|(_, location)| location.number <= file.last).is_some() {}
            let (end, _) = locations.peek()?;

            let earlier_bytes = bytes_so_far;
            bytes_so_far += file.bytes;
            Some(LogFile {
                end: **end,
                earlier_bytes,
                later_bytes: all_bytes - bytes_so_far,
                age: file.closed_at.elapsed(),
            })
        })
    }
}

/// Returns whether `later` is in the same file as `start` and less than `bytes` after it.
fn is_within(bytes: u64, start: LogOffset, later: LogOffset) -> bool {
    later.segment == start.segment && later.offset < start.offset + bytes
}
