//! The change feed, which lets each watcher read the log from its own cursor.
//!
//! There are no per-watcher queues, because the cursor records how far a watcher has read. Watchers
//! that keep up are served from memory (`latest.rs`), and the others from the log files. A watcher
//! that has read everything sleeps until a matching change arrives, and then learns which records
//! match (`waiters.rs`). The feed contains only applied changes and never splits a batch.
//!
//! A watcher repeats these steps:
//!
//! 1. It calls `read` until a page has events or its cursor reaches the end of the feed.
//! 2. At the end, it calls `register_watcher` and then `wait_until`.
//! 3. After a wakeup, it passes the result of `matches` to its next `read`.
//!
//! In a cursor, `record` is the last record that was read completely, and `changes` counts the
//! changes read from the next one. `run` is the *incarnation* (the ID of one run of the log's
//! writer) of the last record that was read even partially, which tells apart records with the same
//! number in different histories. `store` identifies the store that issued the cursor.

mod applied;
pub(crate) mod history;
mod latest;
mod page;
#[cfg(test)]
mod tests;
mod waiters;

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{Budget, EngineError, ReservedRead, mutant};
use kvstore_types::{FeedCursor, FeedPage, FeedQuery};
use parking_lot::RwLock;
use tokio::sync::oneshot::{self, error::TryRecvError};

pub use self::waiters::MatchingRecords;
pub(crate) use self::waiters::WatcherWakeup;
use self::{
    applied::{AppliedRecord, cursor_after},
    history::ReadableLog,
    latest::LatestRecords,
    page::FeedPageBuilder,
    waiters::FeedWaiters,
};
use super::{
    commit_record::CommitRecord,
    wal::{LogOffset, RecordId, WriteAheadLog},
};
use crate::{
    engine::read_tier::ReadTier,
    limits::{CHANGES_SLICE_MS_MAX, CHANGES_SLICE_RECORDS_MIN},
};

/// The change feed of one log.
pub struct ChangeFeed {
    budget: Budget,
    history: Arc<dyn ReadableLog>,
    tail: RwLock<FeedTail>,
    opened_at: RecordId,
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

        let is_end =
            cursor.record == self.end.record && cursor.run == self.end.run && cursor.changes == 0;
        is_end || cursor.record < self.end.record
    }
}

/// The state at the end of the applied log.
struct FeedTail {
    end: FeedCursor,
    /// The last record covered by an installed Raft snapshot. The feed must not serve local log
    /// entries up to this record, because they might be uncommitted entries that the snapshot
    /// replaced.
    snapshot_record: u64,
    latest: LatestRecords,
    waiters: FeedWaiters,
}

/// The registration of a watcher that has read everything. Dropping it unregisters the watcher.
pub(crate) struct WatchRegistration {
    feed: Arc<ChangeFeed>,
    prefix: Box<str>,
    id: u64,
    /// The end of the feed when the wait began.
    since: FeedCursor,
    woken: oneshot::Receiver<WatcherWakeup>,
}

impl WatchRegistration {
    /// Waits for a matching change. If the deadline passes or the feed closes, returns `Err` with
    /// the cursor up to which nothing matched.
    pub(crate) async fn wait_until(
        &mut self,
        deadline: tokio::time::Instant,
    ) -> Result<WatcherWakeup, FeedCursor> {
        if let Ok(woken) = tokio::time::timeout_at(deadline, &mut self.woken).await {
            // A closed feed may still receive records without waking anyone, so the cursor must not
            // advance.
            return woken.map_err(|_| self.since);
        }

        // The deadline has passed, but a wakeup may have arrived just now. No further wakeup can be
        // sent while this lock is held, so an empty channel proves that nothing matched up to the
        // current end of the feed.
        let tail = self.feed.tail.read();
        match self.woken.try_recv() {
            Ok(wakeup) => Ok(wakeup),
            Err(TryRecvError::Empty) => Err(tail.end),
            Err(TryRecvError::Closed) => Err(self.since),
        }
    }

    /// Returns the positions of the matching records after the watcher has been woken.
    pub(crate) fn matches(self) -> MatchingRecords {
        let tail = self.feed.tail.read();
        // A restart or shutdown of the feed discards the matches, and the watcher then skips
        // nothing.
        tail.waiters.matches(&self.prefix, self.id, tail.end).unwrap_or_default()
    }
}

impl Drop for WatchRegistration {
    fn drop(&mut self) {
        self.feed.tail.write().waiters.remove(&self.prefix, self.id);
    }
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
            snapshot_record: 0,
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
        (&*self.history, ReadableRange { after: tail.snapshot_record, end: tail.end })
    }

    /// Restarts the feed after a Raft snapshot was installed. The changes that the snapshot covers
    /// are unknown, so all earlier cursors become invalid, including those of waiting watchers.
    pub fn restart(&self, id: RecordId) {
        let mut tail = self.tail.write();
        // A mutant is a deliberate bug that a test enables to prove that the checks detect it.
        if !mutant::is_enabled("listeners-sleep-through-a-copy") {
            let before = tail.end;
            tail.waiters.interrupt(before);
            tail.snapshot_record = id.number;
        }

        tail.end = cursor_after(tail.end.store, id, LogOffset::default());
        tail.latest.clear();
    }

    /// Invalidates the cursors before a record, as if the log began there.
    pub fn invalidate_until(&self, record: u64) {
        self.tail.write().snapshot_record = record;
    }

    /// Sets the store ID that cursors carry to identify this history.
    pub fn set_store_id(&self, store: u32) {
        self.tail.write().end.store = store;
    }

    /// Releases all waiting watchers because the feed is shutting down.
    pub fn close(&self) {
        self.tail.write().waiters.close();
    }

    /// Registers a watcher that has read everything. Returns `None` if there are records after its
    /// cursor.
    pub(crate) fn register_watcher(
        self: &Arc<Self>,
        query: &FeedQuery,
    ) -> Option<WatchRegistration> {
        let mut tail = self.tail.write();
        if tail.end.record != query.after.record {
            return None;
        }

        let (id, woken) = tail.waiters.add(&query.prefix);
        Some(WatchRegistration {
            feed: Arc::clone(self),
            prefix: query.prefix.clone(),
            id,
            since: tail.end,
            woken,
        })
    }

    /// Reads the changes after the query's cursor. `matches` lets the read skip records that are
    /// known not to match.
    ///
    /// # Errors
    /// Returns [`EngineError::Purged`] if the cursor is no longer in the log or never was. Also
    /// fails if a read fails or would block.
    pub fn read(
        &self,
        query: &FeedQuery,
        matches: &MatchingRecords,
        tier: ReadTier,
    ) -> Result<ReservedRead<FeedPage>, EngineError> {
        let deadline = Instant::now() + Duration::from_millis(CHANGES_SLICE_MS_MAX);
        self.read_until(query, matches, tier, deadline)
    }

    fn read_until(
        &self,
        query: &FeedQuery,
        matches: &MatchingRecords,
        tier: ReadTier,
        deadline: Instant,
    ) -> Result<ReservedRead<FeedPage>, EngineError> {
        let (_, readable) = self.history();
        if !readable.contains(&query.after) {
            return Err(EngineError::Purged);
        }
        let end = readable.end;

        let mut next = query.after;
        let mut page = FeedPageBuilder::new(&*self.history, &self.budget, query, tier);
        while next.record < end.record && !page.is_full() {
            let has_read_minimum = next.record >= query.after.record + CHANGES_SLICE_RECORDS_MIN;
            if has_read_minimum && Instant::now() >= deadline {
                break;
            }

            if let Some(skipped_to) = matches.skip(&next) {
                next = skipped_to;
                continue;
            }

            let cached = self.cached_record(next.record + 1);
            match page.add_record(&next, cached) {
                Ok(cursor) => next = cursor,
                Err(error) => {
                    // Return the events that were already read. The next read retries this record.
                    let is_temporary =
                        matches!(error, EngineError::WouldBlock | EngineError::OutOfMemory);
                    if is_temporary && !page.events.is_empty() {
                        break;
                    }
                    return Err(error);
                }
            }
        }

        // Use the canonical end cursor, which differs from `next` if the log continues in a new
        // file.
        let next = if next.record == end.record { end } else { next };
        Ok(ReservedRead {
            value: FeedPage { events: page.events, next },
            reservation: page.reservation,
        })
    }

    /// Returns a record if it is cached in memory.
    fn cached_record(&self, number: u64) -> Option<Arc<AppliedRecord>> {
        let tail = self.tail.read();
        // `publish` caches records only for a limited time after the last renewal. Renewing takes
        // the write lock, so renewing on every read would serialize all readers.
        let needs_renewal = tail.latest.needs_renewal();
        let cached_record = tail.latest.get(number);
        drop(tail);

        if needs_renewal {
            self.tail.write().latest.renew();
        }
        cached_record
    }
}

impl std::fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeFeed").field("end", &self.end()).finish_non_exhaustive()
    }
}
