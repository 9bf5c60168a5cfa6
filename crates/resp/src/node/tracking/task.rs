//! The task that runs while any connection tracks keys. It does three things at once:
//!
//! - It passes the change feed to the table.
//! - It checks that the feed is current. A cluster node that is cut off, or a feed that has stalled,
//!   looks just like a store without writes.
//! - It invalidates keys at their deadlines, because the feed reports an expiry only when the key is
//!   removed. If the store clock moves back, it invalidates all keys.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use kvstore_service::Watcher;
use kvstore_types::ChangeEvent;
use tokio::time::{sleep, timeout};

use super::{feed_progress::FeedPosition, key_change::KeyChange, tracker::Tracker};
use crate::limits::{FEED_CHECK_INTERVAL, TRACKED_DEADLINE_INTERVAL};

/// A read of the feed that is abandoned starts again from the previous cursor, so a short wait keeps
/// that cursor recent.
const FEED_WAIT: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl Tracker {
    pub(super) async fn run_task(self: Arc<Self>) {
        tokio::select! {
            never = self.keep_following_feed() => match never {},
            () = self.watch_clock() => {}
        }
    }

    async fn keep_following_feed(&self) -> Infallible {
        loop {
            if let Ok(Some(watcher)) = timeout(self.feed_lag_max(), self.open_feed()).await {
                self.table.lock().start_seeing_changes();
                self.progress.reset(FeedPosition::After(watcher.cursor().feed.record));

                tokio::select! {
                    () = self.read_feed(watcher) => {}
                    () = self.feed_falls_behind() => {}
                }
                self.log_lost_feed();
            }

            self.table.lock().stop_seeing_changes();
            self.progress.reset(FeedPosition::Lost);
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns `None` if the feed is unavailable, or if this node does not have all writes.
    async fn open_feed(&self) -> Option<Watcher> {
        self.last_committed_record().await?;
        self.service.watch_headers().await.ok()
    }

    fn log_lost_feed(&self) {
        if !self.service.stopping().is_cancelled() {
            tracing::warn!(
                "the change feed is late or has a gap, so Redis clients were told to empty their \
                 client-side caches; they cache nothing until the feed is current again"
            );
        }
    }

    /// Returns once the feed cannot be read without a gap.
    async fn read_feed(&self, mut watcher: Watcher) {
        let mut awaited = self.progress.watch_awaited_record();
        loop {
            // A read that waits reports no progress until it finds a change.
            let is_awaited = *awaited.borrow_and_update() > watcher.cursor().feed.record;
            let page = if is_awaited {
                watcher.next(Duration::ZERO).await
            } else {
                tokio::select! {
                    biased;
                    page = watcher.next(FEED_WAIT) => page,
                    _ = awaited.changed() => continue,
                }
            };

            match page {
                Ok(Some(page)) => self.apply(&page.events).await,
                Err(error) if error.is_retryable() => sleep(RETRY_DELAY).await,
                Ok(None) | Err(_) => return,
            }
            self.progress.advance(watcher.cursor().feed.record);
            tokio::task::yield_now().await;
        }
    }

    async fn apply(&self, events: &[ChangeEvent]) {
        let changes: Vec<KeyChange> = events.iter().map(KeyChange::of).collect();
        for change in &changes {
            self.table.lock().apply(change);
            tokio::task::consume_budget().await;
        }

        self.broadcast(&changes).await;
    }

    async fn feed_falls_behind(&self) {
        loop {
            sleep(FEED_CHECK_INTERVAL).await;
            if !self.confirm_all_writes().await {
                return;
            }
        }
    }

    /// Does the periodic work, and returns once no connection tracks keys.
    async fn watch_clock(&self) {
        let mut last_check = Instant::now();
        loop {
            sleep(TRACKED_DEADLINE_INTERVAL).await;
            while self.table.lock().forget_some_keys(self.service.store_clock()) {
                tokio::task::yield_now().await;
            }

            if last_check.elapsed() >= FEED_CHECK_INTERVAL {
                last_check = Instant::now();
                self.check_clients();
                if self.stop_if_unused() {
                    return;
                }
            }
        }
    }

    fn check_clients(&self) {
        let mut table = self.table.lock();
        if self.progress.position() == FeedPosition::Lost {
            table.invalidate_broadcast_caches();
        }

        let wait_max = self.service.limits().time.invalidation_wait;
        for (_, client) in table.clients() {
            client.disconnect_if_unreachable(wait_max);
        }
    }

    /// Returns whether the task must end. The next connection then starts a new one.
    fn stop_if_unused(&self) -> bool {
        let mut table = self.table.lock();
        if table.clients().next().is_some() {
            return false;
        }

        table.stop_seeing_changes();
        self.progress.reset(FeedPosition::Starting);
        self.has_task.store(false, Ordering::Relaxed);
        true
    }
}
