//! The in-memory state of the Raft log. An entry passes through these stages:
//!
//! 1. `append` adds the entry to the cache `recent`, and queues an [update](super) for the writer
//!    thread.
//! 2. That thread writes the queued updates as one record, and calls `mark_written`. The
//!    entry may now be evicted from the cache, because `index` can find it in the files.
//! 3. `purge` removes the entry, so that the writer thread can delete its file.

mod recent;
mod sparse_index;

use std::{io, ops::Range};

use kvstore_embedded::replication::{ClosedSegment, LogOffset};
use openraft::{LogIdOptionExt as _, storage::IOFlushed};

pub(crate) use self::sparse_index::LogFile;
use self::{
    recent::{RecentEntries, entry_bytes},
    sparse_index::SparseIndex,
};
use super::{
    files::{LogFiles, StoredUpdate},
    sync_times::SyncTimes,
    update::{LogUpdate, RecordLocation, RecordSpan},
};
use crate::raft_types::{LogId, RaftLogEntry, RaftVote, Types};

/// The target size of a chunk of entries that is read or sent at once. A chunk ends with the entry
/// that reaches this size. A leader holds one chunk in memory per follower.
const CHUNK_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct LogContents {
    /// The last entry that was purged from the log.
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    pub(super) vote: Option<RaftVote>,
    pub(super) committed: Option<LogId>,
    recent: RecentEntries,
    index: SparseIndex,
    /// The index after the last entry that is on disk.
    written: u64,
    /// The updates that the writer thread has not taken yet.
    pub(super) queue: Vec<LogUpdate>,
    /// The memory used by entries that are queued or being written.
    pub(super) unsynced_bytes: u64,
    pub(super) syncs: SyncTimes,
    /// All files except the last one, oldest first.
    pub(super) closed: Vec<ClosedSegment>,
    /// The size of the last file.
    pub(super) open_bytes: u64,
    /// The error that made the log unwritable.
    pub(super) failure: Option<String>,
    pub(super) is_full: bool,
    pub(super) is_stopping: bool,
}

impl LogContents {
    /// Reads the log files and loads the entries after `applied` into memory.
    pub(super) fn read(
        files: &LogFiles,
        applied: Option<&LogId>,
        recent_bytes_max: u64,
    ) -> io::Result<Self> {
        let mut contents = Self { recent: RecentEntries::new(recent_bytes_max), ..Self::default() };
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
            self.index.add(first.index, location);
            self.last = update.ids.last().copied();
        }

        for entry in update.entries {
            self.recent.push(entry);
        }
        // All of these entries are on disk, so any of them may be evicted.
        self.recent.evict_before(u64::MAX);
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
            self.index.clear();
            self.purged = previous;
        } else if new_end < self.purged.next_index() {
            // At startup, `purged` is first set to the entry before the oldest file. A later record
            // can truncate the log to an even earlier entry, and the log then starts there.
            self.purged = previous;
        }

        self.recent.truncate(new_end);
        self.index.truncate(new_end);
        self.written = self.written.min(new_end);
        self.last = previous;
    }

    /// Appends entries and queues them for writing.
    pub(super) fn append(&mut self, entries: Vec<RaftLogEntry>, flushed: Option<IOFlushed<Types>>) {
        let previous = self.last;
        for entry in &entries {
            self.last = Some(entry.log_id);
            self.unsynced_bytes += entry_bytes(entry);
            self.recent.push(entry.clone());
        }
        self.queue.push(LogUpdate { previous, entries, flushed });
    }

    /// Returns whether the entry at `index` is in memory or beyond the end of the log.
    pub(super) fn is_recent(&self, index: u64) -> bool {
        index >= self.recent.first_index().unwrap_or(self.last.next_index())
    }

    /// Records that these updates are on disk, in the record `number`, which begins at `offset`.
    pub(super) fn mark_written(&mut self, updates: &[LogUpdate], offset: LogOffset, number: u64) {
        self.is_full = false;

        for update in updates {
            self.unsynced_bytes -= update.entries.iter().map(entry_bytes).sum::<u64>();

            // An update may have no entries, or they may have been removed during the write.
            if let Some(first) = update.entries.first()
                && let Some(last) = update.entries.last()
                && self.recent.contains(&last.log_id)
            {
                self.index.add(first.log_id.index, RecordLocation { start: offset, number });
                self.written = last.log_id.index + 1;
            }
        }

        // Entries that are not on disk yet can only be read from memory, so they must stay.
        self.recent.evict_before(self.written);
    }

    /// Purges the entries up to and including `upto`. Returns whether the log is now empty.
    pub(super) fn purge(&mut self, upto: LogId) -> bool {
        self.purged = self.purged.max(Some(upto));

        let first_remaining = upto.index + 1;
        self.index.purge_before(first_remaining);
        self.recent.remove_before(first_remaining);

        let is_empty = self.last.next_index() <= self.purged.next_index();
        if is_empty {
            self.last = self.purged;
            self.index.clear();
        }
        is_empty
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
        earlier_of(self.index.first_index(), self.recent.first_index()).unwrap_or(0)
    }

    /// Splits `range` into the subrange that is only in the files and the entries that are in
    /// memory. `range` must start within the log.
    pub(super) fn read_recent(&self, range: &Range<u64>) -> (Range<u64>, Vec<RaftLogEntry>) {
        let range = range.start..range.end.min(self.last.next_index());
        let first_in_memory = self.recent.first_index().unwrap_or(range.end);
        let in_files = range.start..first_in_memory.min(range.end);

        let from_start = self.recent.starting_at(range.start);
        let recent =
            from_start.take_while(|entry| entry.log_id.index < range.end).cloned().collect();
        (in_files, recent)
    }

    /// Returns the records that contain the entries of `range`, if the files have its start.
    pub(super) fn locate(&self, range: &Range<u64>) -> Option<RecordSpan> {
        self.index.locate(range)
    }

    /// Returns the number of the last record that may be deleted from the files.
    pub(super) const fn deletable(&self) -> u64 {
        self.index.deletable()
    }

    /// Returns the closed files, oldest first.
    pub(super) fn files(&self) -> impl Iterator<Item = LogFile> {
        self.index.describe_files(&self.closed, self.open_bytes)
    }

    /// Returns the end of the chunk that starts at entry `from`, or `u64::MAX` if the chunk extends
    /// to the end of the log. Reading in chunks avoids loading the whole log into memory.
    pub(super) fn chunk_end(&self, from: u64) -> u64 {
        let end = if self.is_recent(from) {
            self.recent.chunk_end(from, CHUNK_BYTES)
        } else {
            // A chunk from the files ends at the latest where the cache begins.
            earlier_of(self.index.chunk_end(from, CHUNK_BYTES), self.recent.first_index())
        };
        end.unwrap_or(u64::MAX)
    }
}

/// Returns the lower of the indexes that are present.
fn earlier_of(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}
