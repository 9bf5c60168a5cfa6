//! The data types of the verifier: contents of the store, requests, and the kinds of violations.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Instant;

use bytes::Bytes;

use crate::journal::{Answer, Op};

/// An entry as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadEntry {
    pub(crate) revision: u64,
    pub(crate) value: Bytes,
    /// Whether it has a TTL.
    pub(crate) expires: bool,
}

/// All entries of the store.
pub(crate) type Contents = BTreeMap<String, ReadEntry>;

/// The time in which the store was read, page by page. Each key was read at an unknown time in between.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadInterval {
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

/// The state of the store before the requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct Baseline {
    pub(crate) contents: Contents,
    /// The greatest revision of each key so far, deleted keys included.
    pub(crate) highest: BTreeMap<String, u64>,
}

/// A violation of a guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) key: String,
    pub(crate) detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// An acknowledged write was lost.
    Lost,
    /// A deleted, replaced or expired value is back.
    Resurrected,
    /// A batch was applied partially.
    PartialBatch,
    /// The retry of an idempotent request was applied again.
    AppliedTwice,
    /// A write was applied, though its response said "not applied".
    NotAppliedIsThere,
    /// The value differs from what was written.
    Corrupt,
    /// A revision did not increase, or differs from the one in the response.
    Revision,
    /// A conditional write succeeded, though another write came in between (lost update).
    Condition,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}: {}", self.kind, self.key, self.detail)
    }
}

impl Baseline {
    /// The state for the next check.
    pub(crate) fn after(&self, ops: &[Op], now: &Contents) -> Baseline {
        let mut highest = self.highest.clone();
        let mut raise = |key: &str, revision: u64| {
            let known = highest.entry(key.to_owned()).or_default();
            *known = revision.max(*known);
        };
        for (key, entry) in now {
            raise(key, entry.revision);
        }
        for op in ops {
            if let Answer::Applied { revision: Some(revision), .. } = op.answer {
                op.writes.iter().for_each(|write| raise(&write.key, revision));
            }
        }
        Baseline { contents: now.clone(), highest }
    }
}

/// The part of a request that concerns one key.
pub(crate) struct Request<'a> {
    pub(crate) op: &'a Op,
    pub(crate) item: usize,
}

/// The revisions of all puts that are known to have taken effect, from their responses or because their values are there.
pub(crate) type Revisions = HashMap<u64, u64>;
