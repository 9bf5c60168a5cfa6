//! Makes writes wait for the [eviction job](crate::eviction), so that the *cache* stays within its space.
//! The cache consists of the keys under the prefixes of `--cache-prefix`. All other keys are *durable*.
//!
//! The job grants an allowance of bytes to each kind of write:
//!
//! | Batch | While its allowance is used up | If the wait times out |
//! |---|---|---|
//! | Only cache keys | Waits | Fails |
//! | Only durable keys | Waits briefly, because the cache is giving up its space | Continues |
//! | Both, atomically | Waits briefly | Continues, because it has durable data |
//! | Both, from unrelated commands | Fails, which makes its sender submit them separately | |

pub(crate) mod allowance;
mod batch_load;
pub(crate) mod prefixes;

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use futures_util::future::BoxFuture;
use kvstore_storage::{CacheSettings, RejectionReason, SpaceClass, StoreError};
use kvstore_types::WriteBatch;
use metrics::counter;
use tokio::{sync::Notify, time::timeout};

use self::{allowance::WriteAllowance, batch_load::BatchLoad};
use super::low_space::SpaceClaim;
use crate::limits::CACHE_QUEUE_WAITS_MAX;

pub(crate) const DELAYED_WRITES: &str = "kvstore_eviction_delayed_writes_total";
pub(crate) const NO_ROOM: &str = "the keys under --cache-prefix cannot be written, because the cache \
    must leave the remaining space to other data. Free up disk space or enlarge the volume. With \
    --cache-max-mb, a cache leaves less";

/// The state that the writes share with the eviction job.
pub(crate) struct CacheGate {
    pub(crate) settings: CacheSettings,
    pub(crate) cache_writes: WriteAllowance,
    pub(crate) durable_writes: WriteAllowance,
    /// Whether cache writes fail without waiting, because their allowance is not expected to rise.
    pub(crate) is_exhausted: AtomicBool,
    /// Whether a key of the cache may have changed since the job cleared this flag.
    pub(crate) has_changed: AtomicBool,
    pub(crate) evicted_keys: AtomicU64,
    pub(crate) wake_job: Notify,
    /// Starts a round of the garbage collector.
    pub(crate) wake_collector: Notify,
    queue_wait: Duration,
}

impl CacheGate {
    pub(crate) fn new(settings: CacheSettings, queue_wait: Duration) -> Self {
        Self {
            settings,
            cache_writes: WriteAllowance::unlimited(),
            durable_writes: WriteAllowance::unlimited(),
            is_exhausted: AtomicBool::new(false),
            has_changed: AtomicBool::new(false),
            evicted_keys: AtomicU64::new(0),
            wake_job: Notify::new(),
            wake_collector: Notify::new(),
            queue_wait,
        }
    }

    /// Describes why cache writes fail, if they do.
    pub(crate) fn problem(&self) -> Option<String> {
        self.is_exhausted.load(Ordering::Relaxed).then(|| NO_ROOM.to_owned())
    }

    /// Returns whether a batch writes to the cache and also has durable keys.
    pub(crate) fn is_mixed(&self, batch: &WriteBatch) -> bool {
        BatchLoad::of(batch, SpaceClass::Ordinary, &self.settings).is_mixed()
    }

    /// Counts a batch, or returns the wait after which it is counted.
    pub(crate) fn admit(
        &self,
        batch: &WriteBatch,
        claim: SpaceClaim,
    ) -> Option<BoxFuture<'_, Result<(), StoreError>>> {
        let load = BatchLoad::of(batch, claim.class, &self.settings);

        if load.cache_bytes > 0 && self.cache_writes.must_wait() {
            return Some(Box::pin(self.wait_for_cache(load, claim.is_divisible)));
        }

        // The other classes may use the space below the threshold, so they need not wait for more.
        let is_new_data = load.durable_bytes > 0 && claim.class == SpaceClass::Ordinary;
        if is_new_data && self.durable_writes.must_wait() {
            return Some(Box::pin(self.wait_briefly(&self.durable_writes, load, || false)));
        }

        self.count(load);
        None
    }

    async fn wait_for_cache(&self, load: BatchLoad, is_divisible: bool) -> Result<(), StoreError> {
        let is_exhausted = || self.is_exhausted.load(Ordering::Relaxed);
        if load.is_mixed() {
            if is_divisible {
                return Err(RejectionReason::DiskFull.caused_by(NO_ROOM));
            }
            return self.wait_briefly(&self.cache_writes, load, is_exhausted).await;
        }

        self.announce_wait();
        let wait = self.cache_writes.wait(is_exhausted, || self.count(load));
        match timeout(self.queue_wait * CACHE_QUEUE_WAITS_MAX, wait).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(_) => self.is_exhausted.store(true, Ordering::Relaxed),
        }
        Err(RejectionReason::DiskFull.caused_by(NO_ROOM))
    }

    /// Never fails. The wait is short, because the batch's transaction holds the locks of durable keys.
    async fn wait_briefly(
        &self,
        allowance: &WriteAllowance,
        load: BatchLoad,
        is_hopeless: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        self.announce_wait();
        let wait = allowance.wait(is_hopeless, || self.count(load));
        let is_counted = timeout(self.queue_wait, wait).await == Ok(true);
        if !is_counted {
            self.count(load);
        }
        Ok(())
    }

    fn announce_wait(&self) {
        counter!(DELAYED_WRITES).increment(1);
        self.wake_job.notify_one();
    }

    fn count(&self, load: BatchLoad) {
        if load.has_cache_keys {
            self.has_changed.store(true, Ordering::Relaxed);
        }

        let is_due_for_cache = load.cache_bytes > 0 && self.cache_writes.add(load.cache_bytes);
        let is_due_for_durable =
            load.durable_bytes > 0 && self.durable_writes.add(load.durable_bytes);
        if is_due_for_cache || is_due_for_durable {
            self.wake_job.notify_one();
        }
    }
}
