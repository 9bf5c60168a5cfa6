//! What a store reports about itself: its current status and its optional guarantees.

use std::time::Duration;

use kvstore_types::Revision;

use crate::{ClusterStatus, StoreState};

#[derive(Debug, Clone)]
pub struct StoreStatus {
    /// The name of the backend: `embedded`, `memory` or `postgres`.
    pub backend: &'static str,
    pub state: StoreState,
    /// If the store serves reads but rejects writes, the reason and how to fix it.
    pub problem: Option<String>,
    /// Corrupt data that does not stop writes, and what to do about it.
    pub damage: Option<String>,
    pub applied: Revision,
    /// The free space on the data disk, if the store uses a local disk.
    pub disk_free_bytes: Option<u64>,
    /// The size of the data on disk, if it is known.
    pub disk_used_bytes: Option<u64>,
    /// How far the store clock is ahead of this machine's system clock, or behind it if negative.
    pub clock_ahead_micros: i64,
    /// The status of the cache in front of the store, if there is one.
    pub cache: Option<CacheStatus>,
    /// The status of the cluster, if the store is replicated.
    pub cluster: Option<ClusterStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheStatus {
    /// The name of the cache backend, which is `redis`.
    pub backend: &'static str,
    /// `on`, `closed` (the cache is reachable, but its entries are not being used) or `off`.
    pub state: &'static str,
    /// The latency of the most recent request to the cache.
    pub latency: Option<Duration>,
}

/// Guarantees that only some stores provide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreCapabilities {
    /// Revisions and timestamps follow commit order across the whole store, not only per key. A
    /// revision then identifies everything that a reader has seen, and the timestamp of a write
    /// advances the store clock for all keys.
    pub store_wide_order: bool,
    /// Multi-key reads and pages come from one snapshot (contract clauses C1, C4, C5 and C9).
    /// Without this guarantee, each entry is still complete and as recent as C4 requires. However,
    /// a read may see part of a batch that is being committed. A write that changes nothing, such
    /// as one whose condition fails, may also be evaluated against such a partial state.
    pub common_snapshot: bool,
}
