//! `Cached`: the Store. Single keys are read through Redis; pages, and reads of many keys, are snapshots of the backing store's, so they
//! go to it, and so does every write, once it is under cover. A node without Redis needs it too: others may have one.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_storage::{
    BackingStore, Budget, CacheStatus, Capabilities, Checkpoint, Cover, Held, OpenError, Status,
    Store, StoreError, hold_entry,
};
use kvstore_types::{
    Consistency, Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, WriteBatch,
};
use tokio::task::AbortHandle;

use super::{
    background_ops::{BackgroundOps, Chore},
    config::CacheConfig,
    connection::Connection,
    fence_keeper,
    lease::Lease,
    metrics::CacheMetrics,
    names::Names,
    payload::{self, Payload},
    reconnect::Reconnector,
    sampled_audit::SampledAudit,
    scripts::ScriptReply,
    write_guard::WriteGuard,
};
use crate::{boot_instant::BootInstant, redis_cache::limits::CACHE_VALUE_BYTES_MAX};

/// A store with a cache before it.
pub(crate) struct Cached {
    guard: Arc<WriteGuard>,
    compare: SampledAudit,
    budget: Budget,
    tasks: [AbortHandle; 2],
}

impl Cached {
    /// Starts the tasks of a cache. Redis need not be there.
    pub(crate) fn start(
        backing_store: Arc<dyn BackingStore>,
        config: &CacheConfig,
    ) -> Result<Self, OpenError> {
        let metrics =
            if config.url.is_some() { CacheMetrics::default() } else { CacheMetrics::none() };
        let names = Arc::new(Names::new().map_err(|error| OpenError::Cache(error.to_string()))?);
        let links = Arc::new(Reconnector::new(config, Arc::clone(&names), metrics.clone())?);
        let (chores, doer) = BackgroundOps::new(Arc::clone(&links), metrics.clone());
        let connected = (Arc::clone(&links), chores);
        let guard =
            Arc::new(WriteGuard::new(backing_store, config.times, connected, names, metrics));
        // It ends by itself, once all that was left is done.
        tokio::spawn(doer.run());
        let tasks = [
            tokio::spawn(links.keep()).abort_handle(),
            tokio::spawn(fence_keeper::keep(Arc::clone(&guard))).abort_handle(),
        ];
        Ok(Self {
            compare: SampledAudit::new(config.times.compare_one_in),
            guard,
            budget: config.budget.clone(),
            tasks,
        })
    }

    fn backing_store(&self) -> &dyn BackingStore {
        &*self.guard.backing_store
    }

    /// What lies under a key, if it is sound and of this store. Damage is evicted.
    async fn look_up(&self, link: &Arc<Connection>, key: &Key) -> Option<Found> {
        let answer = link.get(key).await;
        let Some(bytes) = self.guard.links.checked(link, answer)? else {
            return Some(Found::Nothing);
        };
        match Payload::decode(key, &bytes) {
            // Where the budget has no room for it the backing store is asked, and says so.
            Ok(Payload { entry, store, epoch }) => {
                match entry.map(|entry| hold_entry(&self.budget, entry)).transpose() {
                    Ok(entry) => Some(Found::Payload(Payload { entry, store, epoch })),
                    Err(_) => Some(Found::Nothing),
                }
            }
            Err(error) => {
                self.guard.metrics.errors.increment(1);
                tracing::debug!(%error, key = ?key, "what is cached can't be used");
                self.guard.chores.leave(Chore::Evict(key.clone()));
                Some(Found::Nothing)
            }
        }
    }

    async fn read_through(
        &self,
        link: &Arc<Connection>,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let WriteGuard { lease, times, metrics, .. } = &*self.guard;
        if !lease.get().is_some_and(|lease| lease.vouches(link, times, BootInstant::now())) {
            metrics.bypassed.increment(1);
            return self.backing_store().read(key, projection, Consistency::Linearizable).await;
        }
        if let Some(Found::Payload(payload)) = self.look_up(link, key).await
            // The lease at this moment, when the answer is here, not the one from before the question.
            && lease.get().is_some_and(|lease| lease.counts(&payload, link, times, BootInstant::now()))
        {
            metrics.hits.increment(1);
            self.compare.maybe(&self.guard, key, &payload);
            return Ok(project(payload.entry, projection));
        }
        metrics.misses.increment(1);
        // The epoch is taken before the token, and the token before the read: what is filled in is not newer than it says.
        let (Some(seen), Projection::Full) = (lease.get(), projection) else {
            return self.backing_store().read(key, projection, Consistency::Linearizable).await;
        };
        let token = self.token(link, key).await;
        let entry = self.backing_store().read(key, projection, Consistency::Linearizable).await?;
        if let Some(token) = token {
            self.fill(key, &seen, entry.as_ref(), token);
        }
        Ok(entry)
    }

    /// The right to fill a key.
    async fn token(&self, link: &Arc<Connection>, key: &Key) -> Option<String> {
        if !link.is_roomy() {
            self.guard.metrics.fills_refused.increment(1);
            return None;
        }
        let token = self.guard.names.next();
        let answer = link.token(key, &token).await;
        match self.guard.links.checked(link, answer)? {
            ScriptReply::Done => Some(token),
            ScriptReply::Refused => {
                self.guard.metrics.fills_refused.increment(1);
                None
            }
            ScriptReply::OtherInstance => {
                self.guard.links.give_up(link, super::REPLACED);
                None
            }
        }
    }

    fn fill(&self, key: &Key, seen: &Lease, entry: Option<&Entry>, token: String) {
        let found: Option<(_, &Bytes)> = match entry {
            None => None,
            Some(entry @ Entry { value: Some(value), .. })
                if value.len() <= CACHE_VALUE_BYTES_MAX =>
            {
                Some((entry, value))
            }
            Some(_) => return,
        };
        let kept =
            seen.keeps(found.and_then(|(entry, _)| entry.header.expires_at), BootInstant::now());
        if kept < Duration::from_millis(1) {
            return;
        }
        let payload = payload::encode(key, seen.fence.store, seen.fence.epoch, found);
        self.guard.chores.leave(Chore::Fill { key: key.clone(), payload, token, kept });
    }

    /// Brings a write of these keys under cover.
    async fn cover(
        &self,
        keys: impl Iterator<Item = &Key> + Send,
    ) -> Result<Box<dyn Cover>, StoreError> {
        // Without Redis there is nowhere to mark them.
        let keys =
            if self.guard.links.has_redis() { keys.cloned().collect() } else { Arc::default() };
        Ok(Box::new(self.guard.cover(keys).await?))
    }
}

enum Found {
    Nothing,
    Payload(Payload),
}

fn project(entry: Option<Entry>, projection: Projection) -> Option<Entry> {
    entry.map(|entry| match projection {
        Projection::Full => entry,
        Projection::Header => Entry { value: None, ..entry },
    })
}

#[async_trait]
impl Store for Cached {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        if let Some(link) = self.guard.links.current() {
            return self.read_through(&link, key, projection).await;
        }
        self.guard.metrics.bypassed.increment(1);
        self.backing_store().read(key, projection, consistency).await
    }

    async fn read_many(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<Held<Vec<Option<Entry>>>, StoreError> {
        self.backing_store().read_many(keys, consistency).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<Held<Page>, StoreError> {
        self.backing_store().read_range(scan, consistency).await
    }

    async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        let cover = self.cover(batch.items().iter().map(|item| &item.key)).await?;
        self.backing_store().write_under(batch, cover).await
    }

    async fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        self.backing_store().checkpoint().await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        let cover = self.cover(batch.items().iter().map(|item| &item.key)).await?;
        self.backing_store().restore_under(batch, cover).await
    }

    fn applied_revision(&self) -> Revision {
        self.backing_store().applied_revision()
    }

    fn capabilities(&self) -> Capabilities {
        self.backing_store().capabilities()
    }

    fn status(&self) -> Status {
        let cache = || CacheStatus {
            backend: "redis",
            state: self.guard.state().as_str(),
            latency: self.guard.links.latency(),
        };
        Status { cache: self.guard.links.has_redis().then(cache), ..self.backing_store().status() }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.backing_store().probe().await
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.tasks.iter().for_each(AbortHandle::abort);
        // The last writes end with the backing store: only then can their marks go, and this node.
        let ended = self.backing_store().shutdown().await;
        self.guard.chores.done(self.guard.times.answer).await;
        self.guard.leave().await;
        ended
    }

    async fn failed(&self) -> String {
        self.backing_store().failed().await
    }
}

impl Drop for Cached {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}
