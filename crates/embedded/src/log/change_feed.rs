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

use kvstore_storage::{Budget, EngineError, Held};
use kvstore_types::{FeedCursor, FeedPage, FeedQuery};
use parking_lot::RwLock;
use tokio::sync::oneshot;

pub use self::waiters::Found;
pub(crate) use self::waiters::Woken;
use self::{
    applied::{Applied, place_after},
    history::History,
    latest::LatestRecords,
    page::Page,
    waiters::Waiters,
};
use super::{
    commit_record::CommitRecord,
    wal::{LogOffset, RecordId, WriteAheadLog},
};
use crate::{
    engine::ReadTier,
    limits::{CHANGES_TURN_MS_MAX, CHANGES_TURN_RECORDS_MIN},
    mutant,
};

/// The changes of one log.
pub struct ChangeFeed {
    budget: Budget,
    history: Arc<dyn History>,
    tail: RwLock<Tail>,
    opened_at: RecordId,
}

/// The records of a history that are known to be applied.
pub(crate) struct Readable {
    pub(crate) after: u64,
    pub(crate) end: FeedCursor,
}

/// The end of what is applied.
struct Tail {
    end: FeedCursor,
    /// The last record that came with a copy. What the log has up to there may never have been committed.
    copied: u64,
    latest: LatestRecords,
    waiters: Waiters,
}

/// A listener that has read everything. It is forgotten once this is dropped.
pub(crate) struct Waiting {
    feed: Arc<ChangeFeed>,
    prefix: Box<str>,
    number: u64,
    /// The end when the wait began.
    since: FeedCursor,
    woken: oneshot::Receiver<Woken>,
}

impl Waiting {
    /// Waits until there is something for it. After the deadline, or where there will be nothing any more, the place up to which there was
    /// nothing is the error.
    pub(crate) async fn until(
        &mut self,
        deadline: tokio::time::Instant,
    ) -> Result<Woken, FeedCursor> {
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
    pub(crate) fn found(self) -> Found {
        let tail = self.feed.tail.read();
        tail.waiters.found(&self.prefix, self.number, tail.end).unwrap_or_default()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.feed.tail.write().waiters.remove(&self.prefix, self.number);
    }
}

impl ChangeFeed {
    /// The feed of a write-ahead log whose records are all applied.
    pub(crate) fn of_wal(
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
            run: last.run,
            changes: 0,
            place: (segment, offset),
        };
        Self::new(Arc::new(log.reader()), end, budget)
    }

    /// The feed of a history that is applied up to `end`.
    pub fn new(history: Arc<dyn History>, end: FeedCursor, budget: Budget) -> Self {
        let tail = Tail {
            end,
            copied: 0,
            latest: LatestRecords::new(&budget),
            waiters: Waiters::default(),
        };
        Self {
            budget,
            history,
            tail: RwLock::new(tail),
            opened_at: RecordId { number: end.record, run: end.run },
        }
    }

    /// Shows a record, once it is applied.
    pub fn publish(&self, id: RecordId, changes: &CommitRecord, next: LogOffset) {
        // One thread writes, so the end stays where it is meanwhile.
        let (before, is_wanted, record_bytes_max) = {
            let tail = self.tail.read();
            (
                tail.end,
                tail.latest.are_wanted(false) || !tail.waiters.are_none(),
                tail.latest.record_bytes_max(),
            )
        };
        let copy = if is_wanted {
            Applied::copy(id, before.run, changes, next, record_bytes_max)
        } else {
            None
        };
        let mut tail = self.tail.write();
        tail.end = place_after(before.store, id, next);
        match copy {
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
    pub(crate) fn history(&self) -> (&dyn History, Readable) {
        let tail = self.tail.read();
        (&*self.history, Readable { after: tail.copied, end: tail.end })
    }

    /// Goes on after a copy from another node. The changes in between are unknown: every earlier cursor ends, also that of a waiting listener.
    pub fn restart(&self, id: RecordId) {
        let mut tail = self.tail.write();
        if !mutant::is("listeners-sleep-through-a-copy") {
            let before = tail.end;
            tail.waiters.interrupt(before);
            tail.copied = id.number;
        }
        tail.end = place_after(tail.end.store, id, LogOffset::default());
        tail.latest.clear();
    }

    /// Invalidates the cursors before a record, as if the log began there.
    pub fn forget_until(&self, record: u64) {
        self.tail.write().copied = record;
    }

    /// Has cursors carry what tells this history from others, once that is known.
    pub fn belongs_to(&self, store: u32) {
        self.tail.write().end.store = store;
    }

    /// Lets those who wait go: there will be nothing new.
    pub fn close(&self) {
        self.tail.write().waiters.close();
    }

    /// Lets a listener wait that has read up to its place. `None` where there is more to read.
    pub(crate) fn wait(self: &Arc<Self>, query: &FeedQuery) -> Option<Waiting> {
        let mut tail = self.tail.write();
        if tail.end.record != query.after.record {
            return None;
        }
        let (number, woken) = tail.waiters.add(&query.prefix);
        Some(Waiting {
            feed: Arc::clone(self),
            prefix: query.prefix.clone(),
            number,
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
        found: &Found,
        tier: ReadTier,
    ) -> Result<Held<FeedPage>, EngineError> {
        self.read_until(
            query,
            found,
            tier,
            Instant::now() + Duration::from_millis(CHANGES_TURN_MS_MAX),
        )
    }

    fn read_until(
        &self,
        query: &FeedQuery,
        found: &Found,
        tier: ReadTier,
        deadline: Instant,
    ) -> Result<Held<FeedPage>, EngineError> {
        let (end, copied) = {
            let tail = self.tail.read();
            (tail.end, tail.copied)
        };
        let is_end = query.after.record == end.record
            && query.after.run == end.run
            && query.after.changes == 0;
        if query.after.store != end.store
            || query.after.record < copied
            || !is_end && query.after.record >= end.record
        {
            return Err(EngineError::Purged);
        }
        let mut next = query.after;
        let mut page = Page::new(&*self.history, &self.budget, query, tier);
        let has_time = |next: &FeedCursor| {
            next.record < query.after.record + CHANGES_TURN_RECORDS_MIN || Instant::now() < deadline
        };
        while next.record < end.record && !page.is_full() && has_time(&next) {
            if let Some(skipped_to) = found.skip(&next) {
                next = skipped_to;
                continue;
            }
            next = match page.take_record(&next, self.latest(next.record + 1)) {
                // What was read before is an answer.
                Err(EngineError::WouldBlock | EngineError::NoRoom) if !page.events.is_empty() => {
                    break;
                }
                taken => taken?,
            };
        }
        // The same place, also where the log goes on in another file.
        let next = if next.record == end.record { end } else { next };
        Ok(Held { value: FeedPage { events: page.events, next }, share: page.share })
    }

    /// A record that is kept in memory.
    fn latest(&self, number: u64) -> Option<Arc<Applied>> {
        let tail = self.tail.read();
        // To say it each time would have all readers take turns.
        let is_wanted = tail.latest.are_wanted(true);
        let latest = tail.latest.get(number);
        drop(tail);
        if !is_wanted {
            self.tail.write().latest.want();
        }
        latest
    }
}

impl std::fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeFeed").field("end", &self.end()).finish_non_exhaustive()
    }
}
