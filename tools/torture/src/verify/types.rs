//! The verifier's data types: store contents, requests, and violations.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Instant;

use bytes::Bytes;
use jiff::Timestamp;
use kvstore_client::Entry;

use crate::journal::{JournalOperation, ObservedOutcome};

/// An entry as it was read from the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadEntry {
    pub(crate) revision: u64,
    pub(crate) value: Bytes,
    pub(crate) expires_at: Option<Timestamp>,
}

impl ReadEntry {
    pub(crate) const fn has_ttl(&self) -> bool {
        self.expires_at.is_some()
    }
}

pub(crate) fn expiry_of(entry: &Entry) -> Option<Timestamp> {
    entry.expires_at.as_ref().and_then(|expiry| expiry.parse().ok())
}

/// All entries of the store.
pub(crate) type StoreContents = BTreeMap<String, ReadEntry>;

/// The interval during which the store was read page by page. Each key was read at some unknown
/// time within it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadInterval {
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

/// The state of the store before the requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct Baseline {
    pub(crate) contents: StoreContents,
    /// The highest revision of each key so far, including deleted keys.
    pub(crate) highest_revisions: BTreeMap<String, u64>,
}

/// A violation of a guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DurabilityViolation {
    pub(crate) kind: ViolationKind,
    pub(crate) key: String,
    pub(crate) detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ViolationKind {
    /// An acknowledged write was lost.
    Lost,
    /// A deleted, overwritten or expired value reappeared.
    Resurrected,
    /// A batch was only partially applied.
    PartialBatch,
    /// The retry of an idempotent request was applied again.
    AppliedTwice,
    /// A write was applied although its response reported that it was not.
    RejectedWriteApplied,
    /// The value differs from what was written.
    Corrupt,
    /// A revision did not increase, or differs from the one in the response.
    WrongRevision,
    /// A conditional write succeeded despite an intervening write (lost update).
    LostUpdate,
}

impl fmt::Display for DurabilityViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}: {}", self.kind, self.key, self.detail)
    }
}

impl Baseline {
    /// Returns the baseline for the next check.
    pub(crate) fn after(&self, ops: &[JournalOperation], current: &StoreContents) -> Baseline {
        let mut highest_revisions = self.highest_revisions.clone();
        let mut raise = |key: &str, revision: u64| {
            let known = highest_revisions.entry(key.to_owned()).or_default();
            *known = revision.max(*known);
        };
        for (key, entry) in current {
            raise(key, entry.revision);
        }
        for op in ops {
            if let ObservedOutcome::Applied { revision: Some(revision), .. } = op.outcome {
                op.writes.iter().for_each(|write| raise(&write.key, revision));
            }
        }
        Baseline { contents: current.clone(), highest_revisions }
    }
}

/// The part of a request that affects one key.
pub(crate) struct KeyRequest<'a> {
    pub(crate) op: &'a JournalOperation,
    pub(crate) item: usize,
}

/// Maps the ID of each put that is known to have taken effect to its revision. The revision comes
/// from the response or from the stored value.
pub(crate) type PutRevisions = HashMap<u64, u64>;
