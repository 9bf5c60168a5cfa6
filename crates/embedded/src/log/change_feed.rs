//! `ChangeFeed`: what listeners read of the log, each from a place of its own.
//!
//! There is no queue of changes for a listener: its cursor says up to where it has read. Those who keep up are served from memory
//! (`latest.rs`), others from the log's files. Who has read everything is woken by a change that it waits for, and told then which records
//! are for it (`waiters.rs`). Only what is applied is shown, and batches whole.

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

use kvstore_storage::{Budget, EngineError, Reserved};
use kvstore_types::{FeedCursor, FeedPage, FeedQuery};
use parking_lot::RwLock;
use tokio::sync::oneshot;

pub use self::waiters::MatchingRecords;
pub(crate) use self::waiters::Wakeup;
use self::{
    applied::{AppliedRecord, cursor_after},
    history::History,
    latest::LatestRecords,
    page::FeedPageBuilder,
    waiters::FeedWaiters,
};
use super::{
    commit_record::CommitRecord,
    wal::{LogOffset, RecordId, WriteAheadLog},
};
use crate::{
    engine::ReadTier,
    limits::{CHANGES_SLICE_MS_MAX, CHANGES_SLICE_RECORDS_MIN},
    mutant,
};

/// The changes of one log.
pub struct ChangeFeed {
    budget: Budget,
    history: Arc<dyn History>,
    tail: RwLock<FeedTail>,
    opened_at: RecordId,
}

/// The records of a history that are known to be applied.
pub(crate) struct ReadableRange {
    pub(crate) after: u64,
    pub(crate) end: FeedCursor,
}

/// The end of what is applied.
struct FeedTail {
    end: FeedCursor,
    /// The last record that came with a copy. What the log has up to there may never have been committed.
    snapshot_record: u64,
    latest: LatestRecords,
    waiters: FeedWaiters,
}

/// A listener that has read everything. It is forgotten once this is dropped.
pub(crate) struct WatchRegistration {
    feed: Arc<ChangeFeed>,
    prefix: Box<str>,
    id: u64,
    /// The end when the wait began.
    since: FeedCursor,
    woken: oneshot::Receiver<Wakeup>,
}

impl WatchRegistration {
    /// Waits until there is something for it. After the deadline, or where there will be nothing any more, the place up to which there was
    /// nothing is the error.
    pub(crate) async fn wait_until(
        &mut self,
        deadline: tokio::time::Instant,
    ) -> Result<Wakeup, FeedCursor> {
        if let Ok(woken) = tokio::time::timeout_at(deadline, &mut self.woken).await {
            // A closed feed wakes no listener, and may still be given records.
            return woken.map_err(|_| self.since);
        }
        // Nobody wakes it while the tail is held.
        let tail = self.feed.tail.read();
        self.woken.try_recv().map_err(|error| {
            if error == oneshot::error::TryRecvError::Empty { tail.end } else { self.since }
        })
    }

    /// What there is for it, once it was woken.
    pub(crate) fn matches(self) -> MatchingRecords {
        let tail = self.feed.tail.read();
        tail.waiters.matches(&self.prefix, self.id, tail.end).unwrap_or_default()
    }
}

impl Drop for WatchRegistration {
    fn drop(&mut self) {
        self.feed.tail.write().waiters.remove(&self.prefix, self.id);
    }
}

impl ChangeFeed {
    /// The feed of a write-ahead log whose records are all applied.
    pub(crate) fn from_wal(
        identity: &str,
        database: &Path,
        log: &WriteAheadLog,
        budget: Budget,
    ) -> Self {
        let (last, LogOffset { segment, offset }) = (log.last(), log.end());
        // An import replaces the database of a store, and with it the history.
        let name = database.file_name().unwrap_or_default().as_encoded_bytes();
        let store = crc32c::crc32c_append(crc32c::crc32c(identity.as_bytes()), name);
        let end = FeedCursor {
            store,
            record: last.number,
            run: last.incarnation,
            changes: 0,
            place: (segment, offset),
        };
        Self::new(Arc::new(log.reader()), end, budget)
    }

    /// The feed of a history that is applied up to `end`.
    pub fn new(history: Arc<dyn History>, end: FeedCursor, budget: Budget) -> Self {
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

    /// Shows a record, once it is applied.
    pub fn publish(&self, id: RecordId, changes: &CommitRecord, next: LogOffset) {
        // One thread writes, so the end stays where it is meanwhile.
        let (before, is_wanted, record_bytes_max) = {
            let tail = self.tail.read();
            (
                tail.end,
                tail.latest.are_wanted(false) || !tail.waiters.is_empty(),
                tail.latest.record_bytes_max(),
            )
        };
        let cached = if is_wanted {
            AppliedRecord::shared_copy(id, before.run, changes, next, record_bytes_max)
        } else {
            None
        };
        let mut tail = self.tail.write();
        tail.end = cursor_after(before.store, id, next);
        match cached {
            Some(record) => tail.latest.push(record),
            None if !is_wanted => tail.latest.clear(),
            None => {}
        }
        tail.waiters.wake(changes.keys.iter().map(|change| change.key.as_str()), before);
    }

    /// The place after all that is applied.
    pub fn end(&self) -> FeedCursor {
        self.tail.read().end
    }

    /// The last record when the log was opened.
    pub(crate) const fn opened_at(&self) -> RecordId {
        self.opened_at
    }

    /// The log itself, for a reader of whole records.
    pub(crate) fn history(&self) -> (&dyn History, ReadableRange) {
        let tail = self.tail.read();
        (&*self.history, ReadableRange { after: tail.snapshot_record, end: tail.end })
    }

    /// Goes on after a copy from another node. The changes in between are unknown: every earlier cursor ends, also that of a waiting listener.
    pub fn restart(&self, id: RecordId) {
        let mut tail = self.tail.write();
        if !mutant::is("listeners-sleep-through-a-copy") {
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

    /// Has cursors carry what tells this history from others, once that is known.
    pub fn set_store_id(&self, store: u32) {
        self.tail.write().end.store = store;
    }

    /// Lets those who wait go: there will be nothing new.
    pub fn close(&self) {
        self.tail.write().waiters.close();
    }

    /// Lets a listener wait that has read up to its place. `None` where there is more to read.
    pub(crate) fn wait(self: &Arc<Self>, query: &FeedQuery) -> Option<WatchRegistration> {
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

    /// CommitRecord after a place. What was found before spares looking for them.
    ///
    /// # Errors
    /// [`EngineError::Purged`] where the place is not in the log any more, or never was; a read failed, or would block.
    pub fn read(
        &self,
        query: &FeedQuery,
        matches: &MatchingRecords,
        tier: ReadTier,
    ) -> Result<Reserved<FeedPage>, EngineError> {
        self.read_until(
            query,
            matches,
            tier,
            Instant::now() + Duration::from_millis(CHANGES_SLICE_MS_MAX),
        )
    }

    fn read_until(
        &self,
        query: &FeedQuery,
        matches: &MatchingRecords,
        tier: ReadTier,
        deadline: Instant,
    ) -> Result<Reserved<FeedPage>, EngineError> {
        let (end, snapshot_record) = {
            let tail = self.tail.read();
            (tail.end, tail.snapshot_record)
        };
        let is_end = query.after.record == end.record
            && query.after.run == end.run
            && query.after.changes == 0;
        if query.after.store != end.store
            || query.after.record < snapshot_record
            || !is_end && query.after.record >= end.record
        {
            return Err(EngineError::Purged);
        }
        let mut next = query.after;
        let mut page = FeedPageBuilder::new(&*self.history, &self.budget, query, tier);
        let has_time = |next: &FeedCursor| {
            next.record < query.after.record + CHANGES_SLICE_RECORDS_MIN
                || Instant::now() < deadline
        };
        while next.record < end.record && !page.is_full() && has_time(&next) {
            if let Some(skipped_to) = matches.skip(&next) {
                next = skipped_to;
                continue;
            }
            next = match page.add_record(&next, self.latest(next.record + 1)) {
                // What was read before is an answer.
                Err(EngineError::WouldBlock | EngineError::OutOfMemory)
                    if !page.events.is_empty() =>
                {
                    break;
                }
                result => result?,
            };
        }
        // The same place, also where the log goes on in another file.
        let next = if next.record == end.record { end } else { next };
        Ok(Reserved {
            value: FeedPage { events: page.events, next },
            reservation: page.reservation,
        })
    }

    /// A record that is kept in memory.
    fn latest(&self, number: u64) -> Option<Arc<AppliedRecord>> {
        let tail = self.tail.read();
        // To say it each time would have all readers take turns.
        let is_wanted = tail.latest.are_wanted(true);
        let latest = tail.latest.get(number);
        drop(tail);
        if !is_wanted {
            self.tail.write().latest.renew();
        }
        latest
    }
}

impl std::fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeFeed").field("end", &self.end()).finish_non_exhaustive()
    }
}
