//! What a store reports about itself: its current status and its optional guarantees.

use std::time::Duration;

use kvstore_types::Revision;

use crate::ClusterStatus;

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

/// Indicates which requests a store can serve. The names of the states are used in responses, in
/// logs and between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreState {
    /// The store serves reads and writes.
    Ready,
    /// The store serves reads, but rejects puts because the disk is nearly full.
    DiskFull,
    /// The store serves reads, but rejects new writes until a stalled write finishes.
    Stalled,
    /// The store serves reads of intact data, but rejects writes because background work found
    /// corruption.
    Corrupt,
    /// The store serves reads, but the underlying storage does not accept writes.
    ReadOnly,
    /// The underlying storage is unreachable, possibly only temporarily.
    Unreachable,
    /// The store is shutting down.
    Stopping,
    /// A write failed, and the process is about to exit.
    Failed,
}

impl StoreState {
    const ALL: [Self; 8] = [
        Self::Ready,
        Self::DiskFull,
        Self::Stalled,
        Self::Corrupt,
        Self::ReadOnly,
        Self::Unreachable,
        Self::Stopping,
        Self::Failed,
    ];

    /// Returns whether the store serves reads in this state. Writes are accepted or rejected
    /// individually.
    #[must_use]
    pub const fn serves_reads(self) -> bool {
        matches!(
            self,
            Self::Ready | Self::DiskFull | Self::Stalled | Self::Corrupt | Self::ReadOnly
        )
    }

    /// Parses a name returned by [`Self::as_str`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == name)
    }

    /// Returns the name of the state in responses and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::DiskFull => "disk_full",
            Self::Stalled => "stalled",
            Self::Corrupt => "damaged",
            Self::ReadOnly => "read_only",
            Self::Unreachable => "unreachable",
            Self::Stopping => "stopping",
            Self::Failed => "failed",
        }
    }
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
    /// The node has its own copy of the data and the change feed. A stale read needs no network
    /// request, and is at least as recent as every read that has finished on this node.
    pub local_data: bool,
    /// [`Store::latest_revision`](crate::Store::latest_revision) separates the earlier writes from the
    /// later ones (contract clause C36).
    pub revision_boundary: bool,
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

impl StoreCapabilities {
    pub const ALL: Self = Self {
        local_data: true,
        revision_boundary: true,
        store_wide_order: true,
        common_snapshot: true,
    };
}
