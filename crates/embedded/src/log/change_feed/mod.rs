//! The change feed, which lets each watcher read the log from its own cursor, without per-watcher
//! queues. This file tracks the end of the feed as records are applied. Watchers use `read.rs`, and
//! `registration.rs` once they have read everything.
//!
//! A cursor has these fields:
//!
//! - `store` identifies the store that issued the cursor.
//! - `record` is the last record that was read completely.
//! - `changes` counts the changes that were read from the next record.
//! - `run` is the [incarnation](super::wal) of the last record that was read even partially. It
//!   tells apart records with the same number in different histories.

mod applied;
pub(crate) mod history;
mod key_index;
mod latest;
mod matching_records;
mod page;
mod page_memory;
mod prefix_watchers;
mod read;
mod record_matcher;
mod registration;
#[cfg(test)]
mod tests;
mod waiters;

use std::{path::Path, sync::Arc};

use kvstore_storage::{Budget, deliberate_bug};
use kvstore_types::FeedCursor;
use parking_lot::RwLock;

pub use self::matching_records::MatchingRecords;
use self::{
    applied::{AppliedRecord, cursor_after},
    history::ReadableLog,
    latest::LatestRecords,
    waiters::FeedWaiters,
};
use super::{
    commit_record::CommitRecord,
    wal::{LogOffset, RecordId, WriteAheadLog},
};

/// The change feed of one log.
pub struct ChangeFeed {
    budget: Budget,
    /// The log files, for the watchers that have fallen behind.
    history: Arc<dyn ReadableLog>,
    tail: RwLock<FeedTail>,
    opened_at: RecordId,
}

/// The state at the end of the applied log.
struct FeedTail {
    end: FeedCursor,
    /// The feed must not serve local log entries up to this record. It is usually the last record
    /// covered by an installed Raft snapshot, which might have replaced uncommitted entries.
    invalidated_until: u64,
    /// A cache of the newest records, for the watchers that keep up.
    latest: LatestRecords,
    waiters: FeedWaiters,
}

impl ChangeFeed {
    /// Creates the feed for a write-ahead log whose records have all been applied.
    pub(crate) fn from_wal(
        identity: &str,
        database: &Path,
        log: &WriteAheadLog,
        budget: Budget,
    ) -> Self {
        // Include the database name, because replacing a store's database starts a new history.
        let name = database.file_name().unwrap_or_default().as_encoded_bytes();
        let store = crc32c::crc32c_append(crc32c::crc32c(identity.as_bytes()), name);

        let end = cursor_after(store, log.last(), log.end());
        Self::new(Arc::new(log.reader()), end, budget)
    }

    /// Creates the feed for a log that has been applied up to `end`.
    pub fn new(history: Arc<dyn ReadableLog>, end: FeedCursor, budget: Budget) -> Self {
        let tail = FeedTail {
            end,
            invalidated_until: 0,
            latest: LatestRecords::new(&budget),
            waiters: FeedWaiters::default(),
        };
        Self {
            budget,
            history,
            tail: RwLock::new(tail),
            opened_at: RecordId { number: end.record, incarnation: end.run },
        }
    }

    /// Publishes a record that has been applied, and wakes the watchers whose prefixes match.
    /// `next` is the offset in the log at which the following record starts.
    pub fn publish(&self, id: RecordId, changes: &CommitRecord, next: LogOffset) {
        // The record is copied for the cache without holding the lock, and only if a watcher is
        // likely to read it. Only one thread publishes, so the end cannot move in the meantime.
        let tail = self.tail.read();
        let before = tail.end;
        let is_wanted = tail.latest.has_recent_reader() || !tail.waiters.is_empty();
        let record_bytes_max = tail.latest.record_bytes_max();
        drop(tail);

        let cached = if is_wanted {
            AppliedRecord::shared_copy(id, before.run, changes, next, record_bytes_max)
        } else {
            None
        };

        let mut tail = self.tail.write();
        tail.end = cursor_after(before.store, id, next);
        if !is_wanted {
            // No watcher is reading, so free the memory of the cache.
            tail.latest.clear();
        } else if let Some(record) = cached {
            tail.latest.push(record);
        }

        tail.waiters.wake(changes.keys.iter().map(|change| change.key.as_str()), before);
    }

    /// Returns the cursor after the last applied record.
    pub fn end(&self) -> FeedCursor {
        self.tail.read().end
    }

    /// Returns the record that was last in the log when it was opened.
    pub(crate) const fn opened_at(&self) -> RecordId {
        self.opened_at
    }

    /// Returns the underlying log and its readable range, for callers that read entire records.
    pub(crate) fn history(&self) -> (&dyn ReadableLog, ReadableRange) {
        let tail = self.tail.read();
        (&*self.history, ReadableRange { after: tail.invalidated_until, end: tail.end })
    }

    /// Restarts the feed after a Raft snapshot was installed. The changes that the snapshot covers
    /// are unknown, so all earlier cursors become invalid, including those of waiting watchers.
    pub fn restart(&self, id: RecordId) {
        let mut tail = self.tail.write();
        if !deliberate_bug::is_enabled("listeners-sleep-through-a-copy") {
            let before = tail.end;
            tail.waiters.interrupt(before);
            tail.invalidated_until = id.number;
        }

        tail.end = cursor_after(tail.end.store, id, LogOffset::default());
        tail.latest.clear();
    }

    /// Invalidates the cursors before a record, as if the log began there.
    pub fn invalidate_until(&self, record: u64) {
        self.tail.write().invalidated_until = record;
    }

    /// Sets the store ID that cursors carry to identify this history.
    pub fn set_store_id(&self, store: u32) {
        self.tail.write().end.store = store;
    }

    /// Releases all waiting watchers because the feed is shutting down.
    pub fn close(&self) {
        self.tail.write().waiters.close();
    }
}

/// The range of records that are known to be applied.
pub(crate) struct ReadableRange {
    /// The number of the record before the first readable one.
    pub(crate) after: u64,
    pub(crate) end: FeedCursor,
}

impl ReadableRange {
    /// Returns whether a cursor belongs to this store and lies within the range or exactly at its
    /// end.
    fn contains(&self, cursor: &FeedCursor) -> bool {
        if cursor.store != self.end.store || cursor.record < self.after {
            return false;
        }

        if cursor.record < self.end.record {
            return true;
        }
        cursor.record == self.end.record && cursor.run == self.end.run && cursor.changes == 0
    }
}

impl std::fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeFeed").field("end", &self.end()).finish_non_exhaustive()
    }
}
