//! A sampled audit of cache hits: one in many is compared with the backing store, in the background.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use kvstore_types::{Consistency, Entry, Key, Projection};

use super::{background_ops::CacheTask, payload::Payload, write_guard::CacheCoordinator};
use crate::boot_instant::BootInstant;

/// Counts hits, and compares some.
pub(super) struct SampledAudit {
    one_in: u64,
    hits: AtomicU64,
}

impl SampledAudit {
    pub(super) const fn new(one_in: u64) -> Self {
        Self { one_in, hits: AtomicU64::new(0) }
    }

    /// Compares this hit, if it is its turn.
    pub(super) fn sample(&self, guard: &Arc<CacheCoordinator>, key: &Key, payload: &Payload) {
        if self.one_in > 0 && self.hits.fetch_add(1, Ordering::Relaxed).is_multiple_of(self.one_in)
        {
            tokio::spawn(compare(Arc::clone(guard), key.clone(), payload.clone()));
        }
    }
}

async fn compare(guard: Arc<CacheCoordinator>, key: Key, payload: Payload) {
    // A backing store that can't be asked now says nothing about the cache.
    let Ok(stored) =
        guard.backing_store.read(&key, Projection::Full, Consistency::Linearizable).await
    else {
        return;
    };
    guard.metrics.compared.increment(1);
    if stored == payload.entry {
        return;
    }
    let revision = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.header.revision);
    // Another revision may have come after the hit. It is a fault only if the cache still answers with the old one.
    if revision(&stored) != revision(&payload.entry)
        && !is_still_served(&guard, &key, &payload).await
    {
        return;
    }
    guard.metrics.mismatches.increment(1);
    tracing::error!(
        key = ?key,
        cached = ?revision(&payload.entry),
        stored = ?revision(&stored),
        "the cache held another entry than the database; it was evicted. Report it, and serve without REDIS_URL"
    );
    guard.background_ops.enqueue(CacheTask::Evict(key));
}

/// Whether a read that begins now would get this payload.
async fn is_still_served(guard: &CacheCoordinator, key: &Key, payload: &Payload) -> bool {
    let (Some(connection), Some(_)) = (guard.reconnector.current(), guard.lease.get()) else {
        return false;
    };
    let Ok(Some(bytes)) = connection.get(key).await else { return false };
    let Ok(found) = Payload::decode(key, &bytes) else { return false };
    found == *payload
        && guard.lease.get().is_some_and(|lease| {
            lease.is_current(&found, &connection, &guard.times, BootInstant::now())
        })
}
