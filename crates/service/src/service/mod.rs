//! Defines `Service`, which holds the state that all operations share, such as the store, the
//! limits and the memory budget.

mod checks;
pub(crate) mod session;

use std::{
    sync::{Arc, Mutex, atomic::AtomicI64},
    time::Duration,
};

use kvstore_storage::{
    ArchiveControl, Budget, CacheSettings, Clock, CompactionProgress, RejectionReason, Reservation,
    Store, StoreError, SystemClock, TimeLimits,
};
use kvstore_structures::{
    Caller, CollectionSettings, Permission, ServiceError, SharedPages, TransactionView, ViewSource,
    register_rejection_metrics,
};
use kvstore_types::{Consistency, Revision, Timestamp, limits};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    OtherNodes, SlowLog, SlowRequest, TokenCache,
    admission::{
        backup_limiter::BackupLimiter,
        cache::{CacheGate, waiting_room::WaitingRoom},
        load::NodeLoad,
        uploads::Uploads,
    },
    limits::{EXPORTS_MAX, REQUESTS_MAX_DEFAULT, WATCHERS_MAX_DEFAULT},
    monitoring::backup_tracker::BackupTracker,
    scheduler::Scheduler,
};

/// The configurable limits of the service.
#[derive(Debug, Clone, Copy)]
pub struct ServiceLimits {
    /// The maximum size of a value.
    pub value_bytes_max: usize,
    /// The maximum size of a request body.
    pub body_bytes_max: usize,
    /// The maximum number of clients that wait for changes at the same time. Each of them holds a
    /// connection.
    pub watchers_max: usize,
    /// The maximum number of concurrent key-value requests.
    pub requests_max: usize,
    /// The time limits of listings and transactions.
    pub time: &'static TimeLimits,
}

impl Default for ServiceLimits {
    fn default() -> Self {
        Self {
            value_bytes_max: limits::VALUE_BYTES_MAX_DEFAULT,
            body_bytes_max: limits::BODY_BYTES_MAX_DEFAULT,
            watchers_max: WATCHERS_MAX_DEFAULT,
            requests_max: REQUESTS_MAX_DEFAULT,
            time: TimeLimits::PRODUCTION,
        }
    }
}

/// The service tier for one store. Cloning it is cheap.
#[derive(Clone)]
pub struct Service {
    pub(crate) store: Arc<dyn Store>,
    limits: ServiceLimits,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) load: Arc<NodeLoad>,
    pub(crate) uploads: Arc<Uploads>,
    tokens: Arc<TokenCache>,
    pub(crate) backups: Arc<BackupLimiter>,
    pub(crate) backup_tracker: BackupTracker,
    pub(crate) archive: Option<Arc<dyn ArchiveControl>>,
    pub(crate) others: OtherNodes,
    pub(crate) watcher_permits: Arc<Semaphore>,
    pub(crate) export_permits: Arc<Semaphore>,
    pub(crate) stopping: CancellationToken,
    /// The end of the last jump of the clock, in microseconds, if no hash had field TTLs then.
    pub(crate) jump_without_fields: Arc<AtomicI64>,
    slow_log: Arc<SlowLog>,
    pub(crate) last_compaction: Arc<Mutex<Option<watch::Receiver<CompactionProgress>>>>,
}

impl Service {
    /// Creates the service. Metrics are sent to the recorder that is installed at the time of this
    /// call.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, budget: Budget, limits: ServiceLimits) -> Self {
        register_rejection_metrics();

        let collections = CollectionSettings::default();
        let views = ViewSource {
            store: Arc::clone(&store),
            budget,
            clock: Arc::new(SystemClock::default()),
            value_bytes_max: limits.value_bytes_max,
            written_bytes_max: limits.body_bytes_max.max(limits.value_bytes_max),
            time_limits: limits.time,
            collections,
            shared_pages: Arc::new(SharedPages::new(collections.shared_pages_bytes)),
        };

        Self {
            store,
            limits,
            scheduler: Arc::new(Scheduler::new(views)),
            tokens: Arc::default(),
            load: Arc::new(NodeLoad::new()),
            uploads: Arc::default(),
            backups: Arc::default(),
            backup_tracker: BackupTracker::default(),
            archive: None,
            others: OtherNodes::default(),
            watcher_permits: Arc::new(Semaphore::new(limits.watchers_max)),
            export_permits: Arc::new(Semaphore::new(EXPORTS_MAX)),
            stopping: CancellationToken::new(),
            jump_without_fields: Arc::default(),
            slow_log: Arc::default(),
            last_compaction: Arc::default(),
        }
    }

    /// Sets the other nodes that the health response reports on.
    #[must_use]
    pub fn with_other_nodes(self, others: OtherNodes) -> Self {
        Self { others, ..self }
    }

    /// Connects the service to an archiver, for health reports and snapshot requests.
    #[must_use]
    pub fn with_archive(self, archive: Arc<dyn ArchiveControl>) -> Self {
        Self { archive: Some(archive), ..self }
    }

    /// Declares the keys that are evicted. Each prefix must pass [`crate::check_cache_prefix`].
    #[must_use]
    pub fn with_cache(self, settings: CacheSettings) -> Self {
        let waiting_room = WaitingRoom::new(self.budget().clone(), self.limits.requests_max);
        let gate = CacheGate::new(settings, waiting_room, self.limits.time.queue_wait);
        self.scheduler.state.set_cache(gate);
        self
    }

    /// Makes writes record who has written to database 0, without which no stored key counts as one
    /// of a Redis client. See [`crate::KeyWriters`].
    #[must_use]
    pub fn with_writer_markers(self) -> Self {
        self.scheduler.state.writers.enable();
        self
    }

    /// Sets the settings of collections.
    #[must_use]
    pub fn with_collection_settings(mut self, collections: CollectionSettings) -> Self {
        let views = &mut Arc::make_mut(&mut self.scheduler).views;
        views.shared_pages = Arc::new(SharedPages::new(collections.shared_pages_bytes));
        views.collections = collections;
        self
    }

    /// Sets the duration from which a request is slow.
    #[must_use]
    pub fn with_slow_log_ms(self, millis: u32) -> Self {
        self.slow_log.set_threshold_micros(u64::from(millis) * 1_000);
        self
    }

    #[must_use]
    #[inline]
    pub fn slow_log_threshold_micros(&self) -> u64 {
        self.slow_log.threshold_micros()
    }

    /// Returns the slow log.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, because the log names the keys of all tokens.
    pub fn slow_log(&self, caller: &Caller) -> Result<&SlowLog, ServiceError> {
        caller.check(Permission::Admin).map(|()| &*self.slow_log)
    }

    /// Adds a request to the slow log if it took long enough.
    #[inline]
    pub fn log_if_slow(&self, elapsed: Duration, describe: impl FnOnce() -> SlowRequest) {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        if micros >= self.slow_log_threshold_micros() {
            self.slow_log.add(self.now(), micros, describe());
        }
    }

    /// Sets the clock that determines when tokens and signed URLs expire.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        Arc::make_mut(&mut self.scheduler).views.clock = clock;
        self
    }

    /// Returns the time for expiring tokens and signed URLs. It is the system's wall clock,
    /// including corrections, so that all nodes agree.
    pub(crate) fn now(&self) -> Timestamp {
        self.scheduler.views.clock.wall()
    }

    /// See [`ViewSource::store_clock`].
    #[must_use]
    pub fn store_clock(&self) -> Timestamp {
        self.scheduler.views.store_clock()
    }

    /// Creates an empty view with capacity for this number of keys.
    #[must_use]
    #[inline(always)]
    pub fn view(&self, caller: &Arc<Caller>, keys: usize) -> TransactionView {
        self.scheduler.views.view(caller, keys)
    }

    /// Returns the revision up to which this node has applied all changes.
    #[must_use]
    pub fn applied_revision(&self) -> Revision {
        self.store.applied_revision()
    }

    #[must_use]
    pub const fn limits(&self) -> &ServiceLimits {
        &self.limits
    }

    /// Returns the memory budget for in-flight data.
    #[must_use]
    #[inline]
    pub fn budget(&self) -> &Budget {
        &self.scheduler.views.budget
    }

    pub(crate) fn reserve(&self, bytes: u64) -> Result<Reservation, ServiceError> {
        self.budget().reserve(bytes).ok_or_else(|| RejectionReason::MemoryFull.into())
    }

    /// Rejects the writes whose commit has not started, near the end of a shutdown.
    pub async fn reject_waiting_writes(&self) {
        // The waits end while the store's call is still pending, because on a follower that call
        // also waits for the leader. The store itself closes when it is first polled.
        let end_waits = async { self.scheduler.state.end_waits() };
        tokio::join!(self.store.reject_waiting_writes(), end_waits);
    }

    /// Returns whether the store has a change feed.
    #[must_use]
    pub fn has_change_feed(&self) -> bool {
        !matches!(self.store.check_change_feed(), Err(StoreError::NotSupported(_)))
    }

    /// Returns this node's token cache.
    #[must_use]
    pub fn token_cache(&self) -> &TokenCache {
        &self.tokens
    }

    /// Updates the request, memory and watcher gauges before a scrape.
    pub fn publish_load(&self) {
        let watchers = self.limits.watchers_max - self.watcher_permits.available_permits();
        self.load.publish(self.budget().used(), watchers);
    }

    /// For a stale read, returns the revision up to which all changes are included, if the store
    /// can report one.
    pub(crate) fn stale_read_revision(&self, consistency: Consistency) -> Option<Revision> {
        (consistency == Consistency::Stale && self.reports_applied_revision())
            .then(|| self.store.applied_revision())
    }

    /// Returns whether the store can report the applied revision for a stale read.
    #[must_use]
    pub fn reports_applied_revision(&self) -> bool {
        self.store.capabilities().store_wide_order
    }
}
