//! The in-memory state of the Raft log: a cache of the newest entries and a sparse index of the
//! entries in the files.
//!
//! Two numberings are in use. An *entry* is a Raft log entry and has an *index*. A *record* is one
//! write to the log files and has a *number*. A record holds one or more *updates* (appends,
//! truncations or votes), and so any number of entries.
//!
//! An entry passes through these stages:
//!
//! 1. `append` adds the entry to `recent` and queues its update for the writer thread.
//! 2. `mark_written` notes that the entry is on disk, so it may be evicted from `recent`.
//! 3. After its eviction, a read starts at the nearest indexed record at or before the entry.
//! 4. `purge` removes the entry from the log and advances `deletable`, so that the writer thread
//!    can delete the files that are no longer needed.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::Range,
    time::Duration,
};

use kvstore_embedded::replication::{ClosedSegment, LogOffset};
use openraft::{EntryPayload, LogIdOptionExt as _, storage::IOFlushed};

use super::{
    files::{LogFiles, StoredUpdate},
    sync_times::SyncTimes,
    update::{LogUpdate, RecordLocation, RecordSpan},
};
use crate::raft::raft_types::{LogId, RaftLogEntry, RaftVote, Types};

/// The approximate distance between two locations in the sparse index.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;
/// The target size of a chunk of entries that is read or sent at once. A chunk ends with the entry
/// that reaches this size. A leader holds one chunk in memory per follower.
const CHUNK_BYTES: u64 = 1 << 20;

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
pub(super) struct LogContents {
    /// The last entry that was purged from the log.
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    pub(super) vote: Option<RaftVote>,
    pub(super) committed: Option<LogId>,
    /// The newest entries, contiguous up to the end of the log.
    recent: VecDeque<RaftLogEntry>,
    recent_bytes: u64,
    /// The size limit up to which synced entries stay in `recent`, for followers that lag slightly.
    recent_bytes_max: u64,
    /// The sparse index, which maps the index of a record's first entry to the location of the
    /// record.
    locations: BTreeMap<u64, RecordLocation>,
    /// The index after the last entry that is on disk.
    written: u64,
    /// The updates that the writer thread has not taken yet.
    pub(super) queue: Vec<LogUpdate>,
    /// The memory used by entries that are queued or being written.
    pub(super) unsynced_bytes: u64,
    pub(super) syncs: SyncTimes,
    /// Files that end at or before this record number may be deleted.
    pub(super) deletable: u64,
    /// All files except the last one, oldest first.
    pub(super) closed: Vec<ClosedSegment>,
    /// The size of the last file.
    pub(super) open_bytes: u64,
    /// The error that made the log unwritable.
    pub(super) failure: Option<String>,
    pub(super) is_full: bool,
    pub(super) is_stopping: bool,
}

fn entry_bytes(entry: &RaftLogEntry) -> u64 {
    let payload_bytes = match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.bytes(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    size_of_val(entry) as u64 + payload_bytes
}

impl LogContents {
    /// Reads the log files and loads the entries after `applied` into memory.
    pub(super) fn read(
        files: &LogFiles,
        applied: Option<&LogId>,
        recent_bytes_max: u64,
    ) -> io::Result<Self> {
        let mut contents = Self { recent_bytes_max, ..Self::default() };
        files.read_all(applied.copied().next_index(), &mut |location, record| {
            contents.vote = record.vote;
            contents.committed = record.committed;
            for update in record.updates {
                contents.replay(update, location);
            }
        })?;

        contents.written = contents.last.next_index();
        Ok(contents)
    }

    /// Applies an update that was read from the record at `location`.
    fn replay(&mut self, update: StoredUpdate, location: RecordLocation) {
        // Older files may have been deleted, so the log starts wherever its first update does.
        if self.last.is_none() {
            self.purged = update.previous;
            self.last = update.previous;
        }
        self.continue_after(update.previous);

        // The update of a vote or a truncation has no entries.
        if let Some(first) = update.ids.first() {
            self.index_record(first.index, location);
            self.last = update.ids.last().copied();
        }

        for entry in update.entries {
            self.push_recent(entry);
        }
        while self.recent_bytes > self.recent_bytes_max
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_bytes -= entry_bytes(&oldest);
        }
    }

    fn push_recent(&mut self, entry: RaftLogEntry) {
        self.recent_bytes += entry_bytes(&entry);
        self.recent.push_back(entry);
    }

    /// Adds a record to the sparse index, unless it is close to the last indexed record. `first` is
    /// the index of the record's first entry.
    fn index_record(&mut self, first: u64, location: RecordLocation) {
        if self.locations.is_empty() {
            self.mark_deletable_before(location);
        }

        let is_near_last = self.locations.last_key_value().is_some_and(|(_, last)| {
            last.start.segment == location.start.segment
                && location.start.offset < last.start.offset + INDEX_INTERVAL_BYTES
        });
        if !is_near_last {
            self.locations.insert(first, location);
        }
    }

    /// Allows the records before the one at `location` to be deleted.
    fn mark_deletable_before(&mut self, location: RecordLocation) {
        self.deletable = self.deletable.max(location.number.saturating_sub(1));
    }

    /// Makes `previous` the end of the log. If `previous` is before the current end, this truncates
    /// the log. If it is beyond the end, the log skips ahead and is empty afterwards.
    pub(super) fn continue_after(&mut self, previous: Option<LogId>) {
        if previous == self.last {
            return;
        }

        let new_end = previous.next_index();
        if new_end > self.last.next_index() {
            // A snapshot covers the skipped entries.
            self.recent.clear();
            self.clear_locations();
            self.purged = previous;
        } else if new_end < self.purged.next_index() {
            // At startup, `purged` is first set to the entry before the oldest file. A later record
            // can truncate the log to an even earlier entry, and the log then starts there.
            self.purged = previous;
        }

        while self.recent.back().is_some_and(|entry| entry.log_id.index >= new_end) {
            self.recent.pop_back();
        }
        self.recent_bytes = self.recent.iter().map(entry_bytes).sum();

        drop(self.locations.split_off(&new_end));
        self.written = self.written.min(new_end);
        self.last = previous;
    }

    /// Appends entries and queues them for writing.
    pub(super) fn append(&mut self, entries: Vec<RaftLogEntry>, flushed: Option<IOFlushed<Types>>) {
        let previous = self.last;
        for entry in &entries {
            self.last = Some(entry.log_id);
            self.unsynced_bytes += entry_bytes(entry);
            self.push_recent(entry.clone());
        }
        self.queue.push(LogUpdate { previous, entries, flushed });
    }

    /// Returns whether this exact entry is in memory, as opposed to a different entry with the same
    /// index.
    fn has_recent(&self, id: &LogId) -> bool {
        let Some(oldest) = self.recent.front() else { return false };
        let Some(position) = id.index.checked_sub(oldest.log_id.index) else { return false };

        let entry = usize::try_from(position).ok().and_then(|position| self.recent.get(position));
        entry.is_some_and(|entry| entry.log_id == *id)
    }

    /// Returns whether the entry at `index` is in memory or beyond the end of the log.
    pub(super) fn is_recent(&self, index: u64) -> bool {
        index >= self.recent.front().map_or(self.last.next_index(), |entry| entry.log_id.index)
    }

    /// Records that these updates are on disk, in the record `number`, which begins at `offset`.
    pub(super) fn mark_written(&mut self, updates: &[LogUpdate], offset: LogOffset, number: u64) {
        self.is_full = false;

        for update in updates {
            self.unsynced_bytes -= update.entries.iter().map(entry_bytes).sum::<u64>();

            // An update may have no entries, or they may have been removed during the write.
            if let Some(first) = update.entries.first()
                && let Some(last) = update.entries.last()
                && self.has_recent(&last.log_id)
            {
                self.index_record(first.log_id.index, RecordLocation { start: offset, number });
                self.written = last.log_id.index + 1;
            }
        }

        // Entries that are not on disk yet can only be read from memory, so they must stay.
        while self.recent_bytes > self.recent_bytes_max
            && let Some(oldest) =
                self.recent.pop_front_if(|entry| entry.log_id.index < self.written)
        {
            self.recent_bytes -= entry_bytes(&oldest);
        }
    }

    /// Purges the entries up to and including `upto`. Returns whether the log is now empty.
    pub(super) fn purge(&mut self, upto: LogId) -> bool {
        self.purged = self.purged.max(Some(upto));

        // Keep the record that may contain the first remaining entry.
        let first_remaining = upto.index + 1;
        if let Some((&first, &location)) = self.locations.range(..=first_remaining).next_back() {
            self.mark_deletable_before(location);
            self.locations = self.locations.split_off(&first);
        }

        while let Some(oldest) = self.recent.pop_front_if(|entry| entry.log_id.index <= upto.index)
        {
            self.recent_bytes -= entry_bytes(&oldest);
        }

        let is_empty = self.last.next_index() <= self.purged.next_index();
        if is_empty {
            self.last = self.purged;
            self.clear_locations();
        }
        is_empty
    }

    /// Clears the sparse index and marks all indexed records as deletable. If a location were left
    /// in the index, its file would appear to be needed forever, and no later file could be
    /// deleted.
    fn clear_locations(&mut self) {
        if let Some((_, last)) = std::mem::take(&mut self.locations).pop_last() {
            self.deletable = self.deletable.max(last.number);
        }
    }

    /// Returns the index of the first entry and the index after the last entry.
    pub(super) fn range(&self) -> (u64, u64) {
        (self.first(), self.last.next_index())
    }

    /// Returns the index of the first entry. If nothing was purged, this is the index of the first
    /// entry that was appended, which need not be 0.
    pub(super) fn first(&self) -> u64 {
        if self.purged.is_some() {
            return self.purged.next_index();
        }

        // A new log has no entries in either place, and starts at 0.
        let first_in_files = self.locations.first_key_value().map(|(first, _)| *first);
        let first_in_memory = self.recent.front().map(|entry| entry.log_id.index);
        first_in_files.into_iter().chain(first_in_memory).min().unwrap_or(0)
    }

    /// Splits `range` into the subrange that is only in the files and the entries that are in
    /// memory. `range` must start within the log.
    pub(super) fn read_recent(&self, range: &Range<u64>) -> (Range<u64>, Vec<RaftLogEntry>) {
        let range = range.start..range.end.min(self.last.next_index());
        let first_in_memory = self.recent.front().map_or(range.end, |entry| entry.log_id.index);
        let in_files = range.start..first_in_memory.min(range.end);

        let skipped =
            usize::try_from(range.start.saturating_sub(first_in_memory)).unwrap_or(usize::MAX);
        let from_start = self.recent.iter().skip(skipped);
        let recent =
            from_start.take_while(|entry| entry.log_id.index < range.end).cloned().collect();
        (in_files, recent)
    }

    /// Returns the records that contain the entries of `range`, or `None` if the sparse index
    /// starts after the range does.
    pub(super) fn locate(&self, range: &Range<u64>) -> Option<RecordSpan> {
        let (_, first) = self.locations.range(..=range.start).next_back()?;
        let before = self.locations.range(range.end..).next().map(|(_, location)| location.number);
        Some(RecordSpan { start: first.start, before })
    }

    /// Returns the closed files, oldest first. A file is omitted if no later file contains entries,
    /// because its `end` is taken from the first entry in a later file.
    pub(super) fn files(&self) -> impl Iterator<Item = LogFile> {
        let all_bytes = self.open_bytes + self.closed.iter().map(|file| file.bytes).sum::<u64>();
        let mut locations = self.locations.iter().peekable();
        let mut bytes_so_far = 0;

        self.closed.iter().map_while(move |file| {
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

    /// Returns the end of the chunk that starts at entry `from`, or `u64::MAX` if the chunk extends
    /// to the end of the log. Reading in chunks avoids loading the whole log into memory.
    pub(super) fn chunk_end(&self, from: u64) -> u64 {
        let end = if self.is_recent(from) {
            self.chunk_end_in_memory(from)
        } else {
            self.chunk_end_in_files(from)
        };
        end.unwrap_or(u64::MAX)
    }

    fn chunk_end_in_memory(&self, from: u64) -> Option<u64> {
        let skipped = self.recent.partition_point(|entry| entry.log_id.index < from);

        let mut bytes = 0;
        for entry in self.recent.iter().skip(skipped) {
            bytes += entry_bytes(entry);
            if bytes >= CHUNK_BYTES {
                return Some(entry.log_id.index + 1);
            }
        }
        None
    }

    /// A chunk in the files ends at the first indexed record that is far enough away or in another
    /// file, or where the entries in memory begin.
    fn chunk_end_in_files(&self, from: u64) -> Option<u64> {
        let start = self.locations.range(..=from).next_back().map(|(_, location)| location.start);
        let far_record = self.locations.range(from + 1..).find(|(_, later)| {
            start.is_none_or(|start| {
                later.start.segment != start.segment
                    || later.start.offset >= start.offset + CHUNK_BYTES
            })
        });

        let first_far = far_record.map(|(index, _)| *index);
        let first_in_memory = self.recent.front().map(|entry| entry.log_id.index);
        first_far.into_iter().chain(first_in_memory).min()
    }
}
