//! Lets a watcher that has read the whole change feed sleep until a change matches its prefix.
//!
//! The watcher calls `register_watcher` and then `wait_until`. After a wakeup, it passes the result
//! of `matches` to its next read, which can then skip the records that do not match.

use std::sync::Arc;

use kvstore_types::{FeedCursor, FeedQuery};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{ChangeFeed, matching_records::MatchingRecords, prefix_watchers::WatcherWakeup};

impl ChangeFeed {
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
