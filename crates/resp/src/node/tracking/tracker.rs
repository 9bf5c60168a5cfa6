//! The interface through which connections use tracking.
//!
//! A connection calls `register` once, and then `begin_run` and `finish_run` around each group of
//! commands. In between, the commands report their reads to `table`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_service::{Caller, Service};
use kvstore_types::Revision;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    feed_progress::{FeedPosition, FeedProgress},
    options::TrackingOptions,
    table::{TrackerId, TrackingTable},
};
use crate::{
    limits::FEED_CATCH_UP_WAIT,
    node::{client_activity::ClientActivity, memory_shares::MemoryShares},
};

pub(crate) struct Tracker {
    pub(super) service: Service,
    pub(crate) table: Mutex<TrackingTable>,
    pub(super) progress: FeedProgress,
    /// This changes only under the lock of `table`.
    pub(super) has_task: AtomicBool,
}

/// Stops tracking for a connection when it is dropped.
pub(crate) struct Registration {
    tracker: Arc<Tracker>,
    pub(crate) id: TrackerId,
}

/// Whether invalidations may be delivered while a run is in progress.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    AfterRun,
    /// This is for a blocking command, which can wait indefinitely.
    DuringRun,
}

impl Tracker {
    pub(crate) fn new(service: Service, shares: &MemoryShares) -> Self {
        Self {
            service,
            table: Mutex::new(TrackingTable::new(shares)),
            progress: FeedProgress::default(),
            has_task: AtomicBool::new(false),
        }
    }

    /// Starts tracking for a connection. It is not told of the changes before this call.
    pub(crate) async fn register(
        self: &Arc<Self>,
        options: Arc<TrackingOptions>,
        caller: Arc<Caller>,
        activity: Arc<ClientActivity>,
    ) -> Registration {
        let registration = self.add_holding_client(options, caller, activity);

        // If the feed cannot be reached, the table invalidates every read until it can.
        let _ = timeout(self.feed_lag_max(), self.progress.reach(0)).await;
        self.catch_up().await;

        if let Some(client) = self.table.lock().client(registration.id) {
            client.discard_held();
            client.release(&[]);
        }
        registration
    }

    fn add_holding_client(
        self: &Arc<Self>,
        options: Arc<TrackingOptions>,
        caller: Arc<Caller>,
        activity: Arc<ClientActivity>,
    ) -> Registration {
        let mut table = self.table.lock();
        let id = table.add_client(options, caller, activity);
        if let Some(client) = table.client(id) {
            client.hold();
        }

        let had_task = self.has_task.swap(true, Ordering::Relaxed);
        if !had_task {
            tokio::spawn(Arc::clone(self).run_task());
        }
        Registration { tracker: Arc::clone(self), id }
    }

    /// Gives the task a moment to see the writes that this node has applied, so that a client
    /// normally hears of them before its next reply, as it does in Redis.
    pub(crate) async fn catch_up(&self) {
        // On PostgreSQL, this would add a query to every command.
        if !self.service.has_local_data() {
            return;
        }

        if let Ok(record) = self.service.last_record().await {
            let _ = timeout(FEED_CATCH_UP_WAIT, self.progress.reach(record)).await;
        }
        self.table.lock().forget_some_keys(self.service.store_clock());
    }

    /// Waits until the table has seen every write that has been acknowledged on any node. Returns
    /// `false` if that takes too long or the feed is lost.
    pub(super) async fn confirm_all_writes(&self) -> bool {
        let confirmation = async {
            let record = self.last_committed_record().await?;
            self.progress.reach(record).await;
            Some(self.progress.position())
        };
        matches!(timeout(self.feed_lag_max(), confirmation).await, Ok(Some(FeedPosition::After(_))))
    }

    pub(super) fn feed_lag_max(&self) -> Duration {
        self.service.limits().time.feed_lag
    }

    /// Returns `None` after a permanent error.
    pub(super) async fn last_committed_record(&self) -> Option<u64> {
        loop {
            match self.service.last_committed_record().await {
                Ok(record) => return Some(record),
                Err(error) if error.is_retryable() => tokio::time::sleep(FEED_CATCH_UP_WAIT).await,
                Err(_) => return None,
            }
        }
    }
}

impl Registration {
    /// Applies the options and the token that the connection has now.
    pub(crate) fn update(&self, options: Arc<TrackingOptions>, caller: Option<Arc<Caller>>) {
        let mut table = self.tracker.table.lock();
        table.set_options(self.id, options);

        let Some(client) = table.client(self.id) else { return };
        let Some(caller) = caller else { return };

        // The new permissions may not cover the keys that the client has cached.
        let earlier = std::mem::replace(&mut client.caller, caller);
        if earlier.name() != client.caller.name() || earlier.revocation().is_cancelled() {
            client.invalidate_whole_cache();
        }
    }

    pub(crate) fn begin_run(&self, delivery: Delivery) {
        let mut table = self.tracker.table.lock();
        table.begin_reads(self.id);

        if delivery == Delivery::AfterRun
            && let Some(client) = table.client(self.id)
        {
            client.hold();
        }
    }

    /// Waits until the invalidations for the connection's own writes are queued.
    pub(crate) async fn wait_for_own_writes(&self) {
        let is_lost = self.tracker.progress.position() == FeedPosition::Lost;
        if is_lost || !self.tracker.confirm_all_writes().await {
            self.invalidate_whole_cache();
        }
    }

    /// Delivers the invalidations of a run, except for those that `own_writes` have caused.
    pub(crate) fn finish_run(&self, own_writes: &[Revision]) {
        if let Some(client) = self.tracker.table.lock().client(self.id) {
            client.release(own_writes);
        }
    }

    pub(crate) fn invalidate_whole_cache(&self) {
        self.tracker.table.lock().invalidate_whole_cache(self.id);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.tracker.table.lock().remove_client(self.id);
    }
}
