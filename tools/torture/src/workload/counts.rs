//! Counts the acknowledged requests of each kind. A run is not meaningful unless every kind
//! succeeded at least once.

use std::sync::atomic::{AtomicU64, Ordering};

use super::request::Ack;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkloadRequestKind {
    Put,
    Overwrite,
    Conditional,
    Delete,
    Batch,
    Idempotent,
    Retry,
    Large,
    Expiring,
}

const KINDS: [(WorkloadRequestKind, &str); 9] = [
    (WorkloadRequestKind::Put, "creations"),
    (WorkloadRequestKind::Overwrite, "overwrites"),
    (WorkloadRequestKind::Conditional, "conditional"),
    (WorkloadRequestKind::Delete, "deletes"),
    (WorkloadRequestKind::Batch, "batches"),
    (WorkloadRequestKind::Idempotent, "idempotent"),
    (WorkloadRequestKind::Retry, "retries"),
    (WorkloadRequestKind::Large, "large"),
    (WorkloadRequestKind::Expiring, "expiring"),
];

/// The number of acknowledged requests of each kind.
#[derive(Debug, Default)]
pub(crate) struct AckCounts([AtomicU64; KINDS.len()]);

impl AckCounts {
    /// Counts one acknowledgment.
    pub(crate) fn add(&self, kind: WorkloadRequestKind, ack: &Ack) {
        let kind = match kind {
            WorkloadRequestKind::Put if !ack.created_or_deleted => WorkloadRequestKind::Overwrite,
            // A delete of a missing key does not count as a write.
            WorkloadRequestKind::Delete if !ack.created_or_deleted => return,
            kind => kind,
        };
        self.increment(kind, 1);
    }

    /// Adds the counts of another load.
    pub(crate) fn add_all(&self, other: &AckCounts) {
        for (kind, _) in KINDS {
            self.increment(kind, other.get(kind));
        }
    }

    pub(crate) fn get(&self, kind: WorkloadRequestKind) -> u64 {
        self.0.get(kind as usize).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// Returns the kinds that have had no acknowledgment since the snapshot `before`.
    pub(crate) fn missing_since(&self, before: &AckCounts) -> Vec<&'static str> {
        KINDS
            .iter()
            .filter(|(kind, _)| self.get(*kind) <= before.get(*kind))
            .map(|(_, name)| *name)
            .collect()
    }

    /// Returns a snapshot of the counts.
    pub(crate) fn snapshot(&self) -> AckCounts {
        let snapshot = AckCounts::default();
        snapshot.add_all(self);
        snapshot
    }

    /// Returns the increase since `before`, which must be an earlier snapshot of these counts.
    pub(crate) fn since(&self, before: &AckCounts) -> AckCounts {
        let since = AckCounts::default();
        for (kind, _) in KINDS {
            since.increment(kind, self.get(kind).saturating_sub(before.get(kind)));
        }
        since
    }

    /// Returns the sum over all kinds.
    pub(crate) fn total(&self) -> u64 {
        KINDS.iter().map(|(kind, _)| self.get(*kind)).sum()
    }

    /// Formats the counts for the report, for example "12 creations, 7 overwrites, ...".
    pub(crate) fn summary(&self) -> String {
        KINDS.map(|(kind, name)| format!("{} {name}", self.get(kind))).join(", ")
    }

    fn increment(&self, kind: WorkloadRequestKind, by: u64) {
        if let Some(count) = self.0.get(kind as usize) {
            count.fetch_add(by, Ordering::Relaxed);
        }
    }
}
