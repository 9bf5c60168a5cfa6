//! Defines `CachedStore`, the `Store` implementation of the cache. Single keys are read through
//! Redis (`read_through.rs`). Pages and multi-key reads need a snapshot, so they go to the backing
//! store. Writes go to the backing store once the cache can no longer serve the data that they
//! replace (`write_guard.rs`). A node without Redis needs this wrapper too, because other nodes may
//! have a cache.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use kvstore_storage::{
    BackingStore, BusyKeys, CacheStatus, CacheWriteGuard, ChangeFeed, ClusterNode, KeyTurn,
    LastWrites, Maintenance, NodePresence, OpenError, ReservedRead, Shards, SkippedTime,
    SnapshotKind, SpaceClass, Store, StoreCapabilities, StoreError, StoreSnapshot, StoreStatus,
};
use kvstore_types::{
    Consistency, Entry, Key, Mutation, Outcome, Page, Projection, RangeQuery, RestoreBatch,
    RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::task::AbortHandle;

use super::{
    background_ops::BackgroundOps, cache_worker::CacheWorker, config::CacheConfig,
    coordinator::CacheCoordinator, fence_keeper, id_generator::IdGenerator, metrics::CacheMetrics,
    read_through::CacheReader, reconnect::Reconnector,
};

/// A store with a cache in front of it.
pub(crate) struct CachedStore {
    coordinator: Arc<CacheCoordinator>,
    reader: CacheReader,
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
        let (background_ops, receiver) = BackgroundOps::new(metrics.clone());
        let worker = CacheWorker::new(receiver, Arc::clone(&reconnector), metrics.clone());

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

        let reader = CacheReader::new(Arc::clone(&coordinator), config);
        Ok(Self { coordinator, reader, tasks })
    }

    fn backing_store(&self) -> &dyn BackingStore {
        &*self.coordinator.backing_store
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

#[async_trait]
impl Store for CachedStore {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        if let Some(connection) = self.coordinator.reconnector.current() {
            return self.reader.read_through(&connection, key, projection).await;
        }
        self.coordinator.metrics.bypassed.increment(1);
        self.backing_store().read(key, projection, consistency).await
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.backing_store().read_values_and_headers(keys, value_count, consistency).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.backing_store().read_range(scan, consistency).await
    }

    async fn read_last_writes(&self, keys: &[Key]) -> Result<LastWrites, StoreError> {
        self.backing_store().read_last_writes(keys).await
    }

    async fn snapshot(
        &self,
        kind: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        self.backing_store().snapshot(kind).await
    }

    async fn write_as(&self, batch: Arc<WriteBatch>, _: SpaceClass) -> Result<Outcome, StoreError> {
        // The keys that a transaction has only read stay in the cache.
        let changed = batch.items().iter().filter(|item| item.mutation != Mutation::Check);
        let keys: Vec<&Key> = changed.map(|item| &item.key).collect();
        let protection = self.protect_write(keys.into_iter()).await?;
        self.backing_store().write_guarded(batch, protection).await
    }

    async fn take_turn(&self, keys: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>> {
        self.backing_store().take_turn(keys).await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        let protection = self.protect_write(batch.items().iter().map(|item| &item.key)).await?;
        self.backing_store().restore_guarded(batch, protection).await
    }

    fn time(&self) -> Option<Timestamp> {
        self.backing_store().time()
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        self.backing_store().node_presence()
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

    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.backing_store().read_retained(keys).await
    }

    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.backing_store().read_retained_range(scan).await
    }

    fn skipped_time(&self) -> Option<SkippedTime> {
        self.backing_store().skipped_time()
    }

    fn change_feed(&self) -> Option<&dyn ChangeFeed> {
        self.backing_store().change_feed()
    }

    fn shards(&self) -> Option<&dyn Shards> {
        self.backing_store().shards()
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        self.backing_store().cluster()
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        self.backing_store().maintenance()
    }
}

impl Drop for CachedStore {
    fn drop(&mut self) {
        self.abort_tasks();
    }
}
