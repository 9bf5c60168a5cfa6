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
//!
//! A waiting write must not hold up others. It has no [key locks](crate::scheduler), and the writes that
//! wait for the cache may only use a [share](waiting_room) of the memory and of the requests in progress.
//! Beyond that share, a write of cache keys is refused, and one that has durable keys too continues.

pub(crate) mod allowance;
mod batch_load;
pub(crate) mod prefixes;
pub(crate) mod waiting_room;

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kvstore_storage::{CacheSettings, RejectionReason, SpaceClass, StoreError};
use kvstore_types::WriteBatch;
use metrics::counter;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use self::{allowance::WriteAllowance, batch_load::BatchLoad, waiting_room::WaitingRoom};
use super::low_space::SpaceClaim;
use crate::limits::CACHE_QUEUE_WAITS_MAX;

pub(crate) const DELAYED_WRITES: &str = "kvstore_eviction_delayed_writes_total";
pub(crate) const NO_ROOM: &str = "the keys under --cache-prefix cannot be written, because the cache \
    must leave the remaining space to other data. Free up disk space or enlarge the volume. With \
    --cache-max-mb, a cache leaves less";

const TOO_MANY_WAITING: &str =
    "the keys under --cache-prefix are written faster than they are evicted";

/// A batch that must wait before it is written.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DelayedWrite {
    load: BatchLoad,
    /// Whether it waits for the allowance of the cache, and not for that of durable data.
    needs_cache_space: bool,
    is_divisible: bool,
}

/// The state that the writes share with the eviction job.
pub(crate) struct CacheGate {
    pub(crate) settings: CacheSettings,
    pub(crate) cache_writes: WriteAllowance,
    pub(crate) durable_writes: WriteAllowance,
    /// Whether cache writes fail without waiting, because their allowance is not expected to rise.
    pub(crate) is_exhausted: AtomicBool,
    /// Whether a key of the cache may have changed since the job cleared this flag.
    pub(crate) has_changed: AtomicBool,
    /// Whether hidden entries of the cache may have been written since the job cleared this flag.
    pub(crate) has_new_parts: AtomicBool,
    pub(crate) evicted_keys: AtomicU64,
    pub(crate) wake_job: Notify,
    /// Starts a round of each job that deletes the hidden entries of missing keys.
    pub(crate) wake_collectors: watch::Sender<()>,
    waiting_room: WaitingRoom,
    queue_wait: Duration,
}

impl CacheGate {
    pub(crate) fn new(
        settings: CacheSettings,
        waiting_room: WaitingRoom,
        queue_wait: Duration,
    ) -> Self {
        Self {
            settings,
            cache_writes: WriteAllowance::unlimited(),
            durable_writes: WriteAllowance::unlimited(),
            is_exhausted: AtomicBool::new(false),
            has_changed: AtomicBool::new(false),
            has_new_parts: AtomicBool::new(false),
            evicted_keys: AtomicU64::new(0),
            wake_job: Notify::new(),
            wake_collectors: watch::Sender::default(),
            waiting_room,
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

    /// Counts a batch, unless it must [wait](Self::wait) first.
    pub(crate) fn admit(&self, batch: &WriteBatch, claim: SpaceClaim) -> Option<DelayedWrite> {
        self.admit_load(BatchLoad::of(batch, claim.class, &self.settings), claim)
    }

    /// Like [`Self::admit`], for the batch of a follower. The follower may hold the locks of its durable
    /// keys, so such a batch does not wait for the cache's own allowance.
    pub(crate) fn admit_forwarded(
        &self,
        batch: &WriteBatch,
        class: SpaceClass,
    ) -> Option<DelayedWrite> {
        let load = BatchLoad::of(batch, class, &self.settings);
        if load.is_mixed() {
            return self.admit_as_durable(load, class);
        }
        self.admit_load(load, class.into())
    }

    /// Counts a batch that must not wait.
    pub(crate) fn count_batch(&self, batch: &WriteBatch, class: SpaceClass) {
        self.count(BatchLoad::of(batch, class, &self.settings));
    }

    fn admit_load(&self, load: BatchLoad, claim: SpaceClaim) -> Option<DelayedWrite> {
        if load.cache_bytes > 0 && self.cache_writes.must_wait() {
            let is_divisible = claim.is_divisible;
            return Some(DelayedWrite { load, needs_cache_space: true, is_divisible });
        }
        self.admit_as_durable(load, claim.class)
    }

    fn admit_as_durable(&self, load: BatchLoad, class: SpaceClass) -> Option<DelayedWrite> {
        // The other classes may use the space below the threshold, so they need not wait for more.
        let is_new_data = load.durable_bytes > 0 && class == SpaceClass::Ordinary;
        if is_new_data && self.durable_writes.must_wait() {
            return Some(DelayedWrite { load, needs_cache_space: false, is_divisible: false });
        }

        self.count(load);
        None
    }

    /// Waits until a batch may be written, and counts it. The caller must not hold any key lock.
    pub(crate) async fn wait(&self, write: DelayedWrite) -> Result<(), StoreError> {
        let DelayedWrite { load, needs_cache_space, is_divisible } = write;
        if !needs_cache_space {
            self.wait_briefly(&self.durable_writes, load, || false).await;
            return Ok(());
        }
        if load.is_mixed() && is_divisible {
            return Err(RejectionReason::DiskFull.caused_by(NO_ROOM));
        }

        let is_exhausted = || self.is_exhausted.load(Ordering::Relaxed);
        let place = self.waiting_room.enter(load.cache_bytes + load.durable_bytes);
        if load.is_mixed() {
            match place {
                Some(_place) => self.wait_briefly(&self.cache_writes, load, is_exhausted).await,
                None => self.count(load),
            }
            return Ok(());
        }

        let Some(_place) = place else {
            return Err(RejectionReason::WriteQueueFull.caused_by(TOO_MANY_WAITING));
        };
        self.announce_wait();
        let wait = self.cache_writes.wait(is_exhausted, || self.count(load));
        match timeout(self.queue_wait * CACHE_QUEUE_WAITS_MAX, wait).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(_) => self.is_exhausted.store(true, Ordering::Relaxed),
        }
        Err(RejectionReason::DiskFull.caused_by(NO_ROOM))
    }

    /// The wait is short and cannot fail, because the batch has durable keys.
    async fn wait_briefly(
        &self,
        allowance: &WriteAllowance,
        load: BatchLoad,
        is_hopeless: impl Fn() -> bool,
    ) {
        self.announce_wait();
        let wait = allowance.wait(is_hopeless, || self.count(load));
        let is_counted = timeout(self.queue_wait, wait).await == Ok(true);
        if !is_counted {
            self.count(load);
        }
    }

    fn announce_wait(&self) {
        counter!(DELAYED_WRITES).increment(1);
        self.wake_job.notify_one();
    }

    fn count(&self, load: BatchLoad) {
        if load.has_cache_keys {
            self.has_changed.store(true, Ordering::Relaxed);
        }
        if load.has_cache_parts {
            self.has_new_parts.store(true, Ordering::Relaxed);
        }

        let is_due_for_cache = load.cache_bytes > 0 && self.cache_writes.add(load.cache_bytes);
        let is_due_for_durable =
            load.durable_bytes > 0 && self.durable_writes.add(load.durable_bytes);
        if is_due_for_cache || is_due_for_durable {
            self.wake_job.notify_one();
        }
    }
}
