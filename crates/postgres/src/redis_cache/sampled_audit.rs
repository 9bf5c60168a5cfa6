//! Verifies a sample of cache hits against the backing store in the background.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use kvstore_types::{Consistency, Entry, Key, Projection, Revision};

use super::{background_ops::CacheTask, coordinator::CacheCoordinator, payload::CachePayload};

/// Counts cache hits and selects the ones to verify.
pub(super) struct SampledAudit {
    /// One in this many hits is verified. Zero disables the audit.
    one_in: u64,
    hits: AtomicU64,
}

impl SampledAudit {
    pub(super) const fn new(one_in: u64) -> Self {
        Self { one_in, hits: AtomicU64::new(0) }
    }

    /// Verifies this hit if it is part of the sample.
    pub(super) fn sample(
        &self,
        coordinator: &Arc<CacheCoordinator>,
        key: &Key,
        payload: &CachePayload,
    ) {
        if self.one_in == 0 {
            return;
        }

        let earlier_hits = self.hits.fetch_add(1, Ordering::Relaxed);
        if earlier_hits.is_multiple_of(self.one_in) {
            tokio::spawn(compare(Arc::clone(coordinator), key.clone(), payload.clone()));
        }
    }
}

async fn compare(coordinator: Arc<CacheCoordinator>, key: Key, payload: CachePayload) {
    // An error from the backing store reveals nothing about the cache.
    let Ok(stored) =
        coordinator.backing_store.read(&key, Projection::Full, Consistency::Linearizable).await
    else {
        return;
    };

    coordinator.metrics.audited_hits.increment(1);
    if stored == payload.entry {
        return;
    }

    // With different revisions, the key may just have been written after the hit. That is only a
    // bug if the cache still serves the old revision. Different data at the same revision is always
    // a bug.
    let cached_revision = revision_of(payload.entry.as_ref());
    let stored_revision = revision_of(stored.as_ref());
    let is_bug =
        stored_revision == cached_revision || is_still_served(&coordinator, &key, &payload).await;
    if !is_bug {
        return;
    }

    coordinator.metrics.mismatches.increment(1);
    tracing::error!(
        key = ?key,
        cached = ?cached_revision,
        stored = ?stored_revision,
        "a cached entry did not match the database and has been evicted; report this bug, and run \
         without REDIS_URL"
    );
    coordinator.background_ops.enqueue(CacheTask::Evict(key));
}

fn revision_of(entry: Option<&Entry>) -> Option<Revision> {
    entry.map(|entry| entry.header.revision)
}

/// Returns whether a read that starts now would be served this payload.
async fn is_still_served(
    coordinator: &CacheCoordinator,
    key: &Key,
    payload: &CachePayload,
) -> bool {
    let Some(connection) = coordinator.reconnector.current() else { return false };
    if coordinator.lease.get().is_none() {
        return false;
    }

    let Ok(Some(bytes)) = connection.get(key).await else { return false };
    let Ok(found) = CachePayload::decode(key, &bytes) else { return false };

    found == *payload && coordinator.is_current(&found, &connection)
}
