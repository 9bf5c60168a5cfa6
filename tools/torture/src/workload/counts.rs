//! Coverage counters: the number of acknowledged requests of each kind. A run in which some kind never succeeded is not meaningful.

use std::sync::atomic::{AtomicU64, Ordering};

use super::request::Ack;

/// The kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Overwrite,
    Conditional,
    Delete,
    Batch,
    Idempotent,
    Repeat,
    Large,
    Expiring,
}

const KINDS: [(Kind, &str); 9] = [
    (Kind::Put, "creations"),
    (Kind::Overwrite, "overwrites"),
    (Kind::Conditional, "conditional"),
    (Kind::Delete, "deletes"),
    (Kind::Batch, "batches"),
    (Kind::Idempotent, "idempotent"),
    (Kind::Repeat, "repeats"),
    (Kind::Large, "large"),
    (Kind::Expiring, "expiring"),
];

/// Acknowledged requests by kind.
#[derive(Debug, Default)]
pub(crate) struct Counts([AtomicU64; KINDS.len()]);

impl Counts {
    /// Counts one acknowledgement.
    pub(crate) fn add(&self, kind: Kind, ack: &Ack) {
        let kind = match kind {
            Kind::Put if !ack.created => Kind::Overwrite,
            // A delete of an absent key is no write.
            Kind::Delete if !ack.created => return,
            kind => kind,
        };
        self.raise(kind, 1);
    }

    /// Adds the counts of another load.
    pub(crate) fn add_all(&self, other: &Counts) {
        for (kind, _) in KINDS {
            self.raise(kind, other.of(kind));
        }
    }

    pub(crate) fn of(&self, kind: Kind) -> u64 {
        self.0.get(kind as usize).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// The kinds without a new acknowledgement since `before`.
    pub(crate) fn missing_since(&self, before: &Counts) -> Vec<&'static str> {
        KINDS
            .iter()
            .filter(|(kind, _)| self.of(*kind) <= before.of(*kind))
            .map(|(_, name)| *name)
            .collect()
    }

    /// A snapshot of the counts.
    pub(crate) fn copy(&self) -> Counts {
        let copy = Counts::default();
        copy.add_all(self);
        copy
    }

    /// What was acknowledged since `before`, a copy of these counts.
    pub(crate) fn since(&self, before: &Counts) -> Counts {
        let since = Counts::default();
        for (kind, _) in KINDS {
            since.raise(kind, self.of(kind).saturating_sub(before.of(kind)));
        }
        since
    }

    /// The sum over all kinds.
    pub(crate) fn total(&self) -> u64 {
        KINDS.iter().map(|(kind, _)| self.of(*kind)).sum()
    }

    /// "12 creations, 7 overwrites, ..."
    pub(crate) fn text(&self) -> String {
        KINDS.map(|(kind, name)| format!("{} {name}", self.of(kind))).join(", ")
    }

    fn raise(&self, kind: Kind, by: u64) {
        if let Some(count) = self.0.get(kind as usize) {
            count.fetch_add(by, Ordering::Relaxed);
        }
    }
}
