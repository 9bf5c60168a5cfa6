//! Reads a single key through the Redis cache, for `CachedStore`.
//!
//! The node's lease decides whether it may use the cache (see [the protocol](super)). A read takes
//! one of three paths:
//!
//! - Without a valid lease, the read bypasses the cache.
//! - If Redis has a payload from the lease's epoch that has not expired, the read is a hit.
//! - Otherwise the read gets a fill token from Redis, reads the backing store, and queues a fill
//!   with the result. A write deletes the token, so a stale result is never cached.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{BackingStore, Budget, StoreError, reserve_for_entry};
use kvstore_types::{Consistency, Entry, Key, Projection};

use super::{
    background_ops::{CacheFill, CacheTask},
    config::CacheConfig,
    connection::CacheConnection,
    coordinator::CacheCoordinator,
    lease::FenceLease,
    limits::CACHE_VALUE_BYTES_MAX,
    payload::{self, CachePayload},
    sampled_audit::SampledAudit,
    scripts::ScriptReply,
};
use crate::boot_instant::BootInstant;

pub(super) struct CacheReader {
    coordinator: Arc<CacheCoordinator>,
    audit: SampledAudit,
    budget: Budget,
}

impl CacheReader {
    pub(super) fn new(coordinator: Arc<CacheCoordinator>, config: &CacheConfig) -> Self {
        Self {
            coordinator,
            audit: SampledAudit::new(config.times.audit_one_in),
            budget: config.budget.clone(),
        }
    }

    pub(super) async fn read_through(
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

        // A read without the value cannot fill the cache.
        let fill_lease = if projection == Projection::Full { lease.get() } else { None };
        let Some(fill_lease) = fill_lease else {
            return self.backing_store().read(key, projection, Consistency::Linearizable).await;
        };

        // The lease was read before the token and the entry, so the fill never claims a later epoch
        // than the one in which its data was read.
        let token = self.token(connection, key).await;
        let entry = self.backing_store().read(key, projection, Consistency::Linearizable).await?;
        if let Some(token) = token {
            self.fill(key, &fill_lease, entry.as_ref(), token);
        }

        Ok(entry)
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

        let entry = match entry {
            // If the memory budget is exhausted, treat this as a miss and let the backing store
            // report the error.
            Some(entry) => Some(reserve_for_entry(&self.budget, entry).ok()?),
            None => None,
        };
        Some(CachePayload { entry, store, epoch })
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

        let expires_at = entry.and_then(|entry| entry.header.expires_at);
        let ttl = lease.cache_ttl(expires_at, BootInstant::now());
        // The TTL is sent in whole milliseconds, and Redis rejects a TTL of zero.
        if ttl < Duration::from_millis(1) {
            return;
        }

        let payload = payload::encode(key, lease.fence.store, lease.fence.epoch, found);
        let fill = CacheFill { key: key.clone(), payload, token, ttl };
        self.coordinator.background_ops.enqueue(CacheTask::Fill(fill));
    }

    fn backing_store(&self) -> &dyn BackingStore {
        &*self.coordinator.backing_store
    }
}

fn project(entry: Option<Entry>, projection: Projection) -> Option<Entry> {
    entry.map(|entry| match projection {
        Projection::Full => entry,
        Projection::Header => Entry { value: None, ..entry },
    })
}
