//! A test engine whose simulated disk stalls on demand.
#![cfg(test)]

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_storage::{EngineError, Position, ReservedRead};
use kvstore_types::{
    Entry, Header, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Timestamp, WriteBatch,
};
use tokio::{
    sync::{Mutex, Semaphore},
    time::timeout,
};

use crate::{
    engine::{
        Engine, PartialPrefetch, PreparedWrite, ReclaimCounts, reference_model::MemoryEngine,
    },
    read_tier::ReadTier,
    tables::{EngineStats, layout::ExpiredEntry},
};

/// An engine whose commit groups block while a test holds the `disk` lock.
pub(crate) struct SlowDisk {
    inner: MemoryEngine,
    disk: Arc<Mutex<()>>,
    /// Gains one permit for each group that starts.
    started: Arc<Semaphore>,
}

impl Default for SlowDisk {
    fn default() -> Self {
        Self {
            inner: MemoryEngine::default(),
            disk: Arc::default(),
            started: Arc::new(Semaphore::new(0)),
        }
    }
}

impl SlowDisk {
    /// Returns the lock that a test holds to stall the disk.
    pub(crate) fn disk(&self) -> Arc<Mutex<()>> {
        Arc::clone(&self.disk)
    }

    /// Returns the semaphore to pass to [`wait_for_group_start`].
    pub(crate) fn started(&self) -> Arc<Semaphore> {
        Arc::clone(&self.started)
    }
}

/// Waits for the next group to start.
pub(crate) async fn wait_for_group_start(groups: &Semaphore) {
    let started = timeout(Duration::from_secs(60), groups.acquire()).await;
    started
        .expect("a group should start in time")
        .expect("the semaphore should stay open")
        .forget();
}

#[rustfmt::skip]
impl Engine for SlowDisk {
    fn name(&self) -> &'static str { "slow disk" }
    fn apply(&self, group: &[PreparedWrite], proposed_stamp: Timestamp) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        self.started.add_permits(1);
        let _disk = self.disk.blocking_lock();
        self.inner.apply(group, proposed_stamp)
    }
    fn reclaim(&self, expired: &[ExpiredEntry], confirmed: Timestamp, proposed_stamp: Timestamp) -> Result<ReclaimCounts, EngineError> { self.inner.reclaim(expired, confirmed, proposed_stamp) }
    fn restore(&self, batch: &RestoreBatch, proposed_stamp: Timestamp) -> Result<RestoreOutcome, EngineError> { self.inner.restore(batch, proposed_stamp) }
    fn expired_entries(&self, after: Option<&ExpiredEntry>, now: Timestamp, limit: usize) -> Result<Vec<ExpiredEntry>, EngineError> { self.inner.expired_entries(after, now, limit) }
    fn set_stamp(&self, stamp: Timestamp, meta: &[(&str, &[u8])]) -> Result<(), EngineError> { self.inner.set_stamp(stamp, meta) }
    fn get(&self, key: &Key, projection: Projection, now: Timestamp, tier: ReadTier) -> Result<Option<Entry>, EngineError> { self.inner.get(key, projection, now, tier) }
    fn start_prefetch(&self, batch: &WriteBatch, tier: ReadTier) -> Result<PartialPrefetch, EngineError> { self.inner.start_prefetch(batch, tier) }
    fn stored_headers(&self, keys: &[Key], tier: ReadTier) -> Result<Vec<Option<Header>>, EngineError> { self.inner.stored_headers(keys, tier) }
    fn get_many(&self, keys: &[Key], now: Timestamp) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> { self.inner.get_many(keys, now) }
    fn read_range(&self, scan: &RangeQuery, now: Timestamp, tier: ReadTier) -> Result<ReservedRead<Page>, EngineError> { self.inner.read_range(scan, now, tier) }
    fn position(&self) -> Position { self.inner.position() }
    fn meta(&self, key: &str) -> Result<Option<Bytes>, EngineError> { self.inner.meta(key) }
    fn flush(&self) -> Result<(), EngineError> { self.inner.flush() }
    fn stats(&self) -> EngineStats { self.inner.stats() }
}
