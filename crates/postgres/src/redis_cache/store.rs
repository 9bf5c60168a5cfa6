//! Defines `CachedStore`, the `Store` implementation of the cache. Single keys are read through
//! Redis. Pages and multi-key reads need a snapshot, so they go to the backing store. Writes go to
//! the backing store once the cache can no longer serve the data that they replace. A node without
//! Redis needs this wrapper too, because other nodes may have a cache.
//!
//! The *fence* is a record in the backing store, and nodes may use the cache only while it is open.
//! Its *epoch* increases whenever it opens or closes. A *lease* is a reading of the fence that a
//! node trusts for a limited time. A read of one key takes one of three paths:
//!
//! - Without a Redis connection or a valid lease, the read bypasses the cache.
//! - If Redis has a payload from the lease's epoch that has not expired, the read is a hit.
//! - Otherwise the read gets a *token* from Redis, reads the backing store, and queues a *fill*
//!   that caches the result. A write deletes the token, so a stale result is never cached.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use kvstore_storage::{
    BackingStore, Budget, CacheStatus, CacheWriteGuard, OpenError, ReservedRead, Store,
    StoreCapabilities, StoreError, StoreSnapshot, StoreStatus, reserve_for_entry,
};
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Mutation, Outcome, Page, Projection,
    RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::task::AbortHandle;

use super::{
    background_ops::{BackgroundOps, CacheFill, CacheTask},
    config::CacheConfig,
    connection::CacheConnection,
    fence_keeper,
    id_generator::IdGenerator,
    lease::FenceLease,
    metrics::CacheMetrics,
    payload::{self, CachePayload},
    reconnect::Reconnector,
    sampled_audit::SampledAudit,
    scripts::ScriptReply,
    write_guard::CacheCoordinator,
};
use crate::{boot_instant::BootInstant, redis_cache::limits::CACHE_VALUE_BYTES_MAX};

/// A store with a cache in front of it.
pub(crate) struct CachedStore {
    coordinator: Arc<CacheCoordinator>,
    audit: SampledAudit,
    budget: Budget,
    tasks: [AbortHandle; 2],
}

impl CachedStore {
    /// Starts the cache's background tasks. Redis does not need to be available.
    pub(crate) fn start(
        backing_store: Arc<dyn BackingStore>,
        config: &CacheConfig,
    ) -> Result<Self, OpenError> {
        let metrics =
            if config.url.is_some() { CacheMetrics::default() } else { CacheMetrics::none() };
        let ids =
            Arc::new(IdGenerator::new().map_err(|error| OpenError::Cache(error.to_string()))?);

        let reconnector = Arc::new(Reconnector::new(config, Arc::clone(&ids), metrics.clone())?);
        let (background_ops, worker) =
            BackgroundOps::new(Arc::clone(&reconnector), metrics.clone());

        let coordinator = Arc::new(CacheCoordinator::new(
            backing_store,
            config.times,
            Arc::clone(&reconnector),
            background_ops,
            ids,
            metrics,
        ));

        // The worker exits on its own after it has finished all queued tasks.
        tokio::spawn(worker.run());
        let tasks = [
            tokio::spawn(reconnector.run()).abort_handle(),
            tokio::spawn(fence_keeper::maintain_fence(Arc::clone(&coordinator))).abort_handle(),
        ];

        Ok(Self {
            audit: SampledAudit::new(config.times.audit_one_in),
            coordinator,
            budget: config.budget.clone(),
            tasks,
        })
    }

    fn backing_store(&self) -> &dyn BackingStore {
        &*self.coordinator.backing_store
    }

    /// Returns the cached payload for `key`, or `None` after a miss or a Redis error. A corrupt
    /// payload is evicted and treated as a miss.
    async fn look_up(&self, connection: &Arc<CacheConnection>, key: &Key) -> Option<CachePayload> {
        let reply = connection.get(key).await;
        let cached = self.coordinator.reconnector.check_reply(connection, reply)?;
        let bytes = cached?;

        let CachePayload { entry, store, epoch } = match CachePayload::decode(key, &bytes) {
            Ok(payload) => payload,
            Err(error) => {
                self.coordinator.metrics.errors.increment(1);
                tracing::debug!(%error, key = ?key, "a cached entry is unusable");
                self.coordinator.background_ops.enqueue(CacheTask::Evict(key.clone()));
                return None;
            }
        };

        // If the memory budget is exhausted, treat this as a miss and let the backing store report
        // the error.
        let reserved = entry.map(|entry| reserve_for_entry(&self.budget, entry)).transpose();
        Some(CachePayload { entry: reserved.ok()?, store, epoch })
    }

    async fn read_through(
        &self,
        connection: &Arc<CacheConnection>,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let CacheCoordinator { lease, metrics, .. } = &*self.coordinator;
        if !self.coordinator.has_valid_lease(connection) {
            metrics.bypassed.increment(1);
            return self.backing_store().read(key, projection, Consistency::Linearizable).await;
        }

        // `is_current` checks the lease again, because it may have expired while Redis replied.
        if let Some(payload) = self.look_up(connection, key).await
            && self.coordinator.is_current(&payload, connection)
        {
            metrics.hits.increment(1);
            self.audit.sample(&self.coordinator, key, &payload);
            return Ok(project(payload.entry, projection));
        }

        metrics.misses.increment(1);

        // Read the epoch before requesting the token, and request the token before reading the
        // entry. This ensures that a fill never claims a later epoch than the one in which its data
        // was read. A read without the value cannot fill the cache.
        let (Some(fill_lease), Projection::Full) = (lease.get(), projection) else {
            return self.backing_store().read(key, projection, Consistency::Linearizable).await;
        };

        let token = self.token(connection, key).await;
        let entry = self.backing_store().read(key, projection, Consistency::Linearizable).await?;
        if let Some(token) = token {
            self.fill(key, &fill_lease, entry.as_ref(), token);
        }

        Ok(entry)
    }

    /// Requests a token that permits filling `key`.
    async fn token(&self, connection: &Arc<CacheConnection>, key: &Key) -> Option<String> {
        if !connection.has_free_memory() {
            self.coordinator.metrics.fills_rejected.increment(1);
            return None;
        }

        let token = self.coordinator.ids.next();
        let reply = connection.token(key, &token).await;
        match self.coordinator.reconnector.check_reply(connection, reply)? {
            ScriptReply::Done => Some(token),
            ScriptReply::Rejected => {
                self.coordinator.metrics.fills_rejected.increment(1);
                None
            }
            ScriptReply::OtherInstance => {
                self.coordinator.reconnector.disconnect(connection, super::REPLACED);
                None
            }
        }
    }

    /// Queues the caching of an entry, or of the fact that `key` is missing. Large values are not
    /// cached.
    fn fill(&self, key: &Key, lease: &FenceLease, entry: Option<&Entry>, token: String) {
        let mut found = None;
        if let Some(entry) = entry {
            let Some(value) = &entry.value else { return };
            if value.len() > CACHE_VALUE_BYTES_MAX {
                return;
            }
            found = Some((entry, value));
        }

        let expires_at = found.and_then(|(entry, _)| entry.header.expires_at);
        let ttl = lease.cache_ttl(expires_at, BootInstant::now());
        // The TTL is sent in whole milliseconds, and Redis rejects a TTL of zero.
        if ttl < Duration::from_millis(1) {
            return;
        }

        let payload = payload::encode(key, lease.fence.store, lease.fence.epoch, found);
        let fill = CacheFill { key: key.clone(), payload, token, ttl };
        self.coordinator.background_ops.enqueue(CacheTask::Fill(fill));
    }

    /// Protects the cache against a write of these keys.
    async fn protect_write(
        &self,
        keys: impl Iterator<Item = &Key> + Send,
    ) -> Result<Box<dyn CacheWriteGuard>, StoreError> {
        // Without Redis, no markers can be set, so the keys are not needed.
        let keys = if self.coordinator.reconnector.has_redis() {
            keys.cloned().collect()
        } else {
            Arc::default()
        };
        Ok(Box::new(self.coordinator.prepare_write(keys).await?))
    }

    fn abort_tasks(&self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

fn project(entry: Option<Entry>, projection: Projection) -> Option<Entry> {
    entry.map(|entry| match projection {
        Projection::Full => entry,
        Projection::Header => Entry { value: None, ..entry },
    })
}

#[async_trait]
impl Store for CachedStore {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        if let Some(connection) = self.coordinator.reconnector.current() {
            return self.read_through(&connection, key, projection).await;
        }
        self.coordinator.metrics.bypassed.increment(1);
        self.backing_store().read(key, projection, consistency).await
    }

    async fn read_many(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.backing_store().read_many(keys, consistency).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.backing_store().read_range(scan, consistency).await
    }

    async fn snapshot(&self) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        self.backing_store().snapshot().await
    }

    async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        // The keys that a transaction has only read stay in the cache.
        let changed = batch.items().iter().filter(|item| item.mutation != Mutation::Check);
        let keys: Vec<&Key> = changed.map(|item| &item.key).collect();
        let protection = self.protect_write(keys.into_iter()).await?;
        self.backing_store().write_guarded(batch, protection).await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        let protection = self.protect_write(batch.items().iter().map(|item| &item.key)).await?;
        self.backing_store().restore_guarded(batch, protection).await
    }

    fn time(&self) -> Option<Timestamp> {
        self.backing_store().time()
    }

    fn check_change_feed(&self) -> Result<(), StoreError> {
        self.backing_store().check_change_feed()
    }

    fn check_field_ttls(&self) -> Result<(), StoreError> {
        self.backing_store().check_field_ttls()
    }

    async fn changes_end(&self) -> Result<FeedCursor, StoreError> {
        self.backing_store().changes_end().await
    }

    async fn read_changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        self.backing_store().read_changes(query, wait).await
    }

    fn applied_revision(&self) -> Revision {
        self.backing_store().applied_revision()
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        self.backing_store().latest_revision().await
    }

    fn capabilities(&self) -> StoreCapabilities {
        self.backing_store().capabilities()
    }

    fn status(&self) -> StoreStatus {
        let cache = self.coordinator.reconnector.has_redis().then(|| CacheStatus {
            backend: "redis",
            state: self.coordinator.state().as_str(),
            latency: self.coordinator.reconnector.latency(),
        });
        StoreStatus { cache, ..self.backing_store().status() }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.backing_store().probe().await
    }

    async fn reject_waiting_writes(&self) {
        self.backing_store().reject_waiting_writes().await;
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.abort_tasks();

        // Shut down the backing store first, because markers can only be removed and this node can
        // only leave the fence after the last writes have finished.
        let result = self.backing_store().shutdown().await;
        self.coordinator.background_ops.flush(self.coordinator.times.reply_timeout).await;
        self.coordinator.leave().await;
        result
    }

    async fn failed(&self) -> String {
        self.backing_store().failed().await
    }
}

impl Drop for CachedStore {
    fn drop(&mut self) {
        self.abort_tasks();
    }
}
