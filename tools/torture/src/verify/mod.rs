//! Checks durability and atomicity after a crash. The check is a pure function that takes the
//! previous state, the journal of requests and the current state, and returns violations such as
//! lost writes, resurrected values and partial batches.
//!
//! Puts to a key are ordered by revision. Delete responses have no revision, so deletes are ordered
//! by real time. Request B comes after request A if B was sent after A's response arrived.
//!
//! A request without a response may have taken effect at any time before the crash, or not at all.
//! The first check after the crash accepts either outcome. The state that it reads becomes the
//! baseline for the next check, so such a request must not take effect or be undone later.

mod key;
mod order;
#[cfg(test)]
mod tests;
mod types;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use types::{
    Baseline, DurabilityViolation, ReadEntry, ReadInterval, StoreContents, ViolationKind, expiry_of,
};
use types::{KeyRequest, PutRevisions};

use crate::journal::{self, JournalOperation, ObservedOutcome};
use crate::value;

/// Checks that the current state is consistent with the baseline and all requests since then.
pub(crate) fn verify(
    baseline: &Baseline,
    ops: &[JournalOperation],
    current: &StoreContents,
    read_interval: ReadInterval,
) -> Vec<DurabilityViolation> {
    let mut violations = Vec::new();
    let revisions = known_revisions(baseline, ops, current, &mut violations);
    let keys: BTreeSet<&str> = journal::keys(ops)
        .into_iter()
        .chain(baseline.contents.keys().chain(current.keys()).map(String::as_str))
        .collect();
    let by_key = by_key(ops);
    for name in keys {
        let requests = by_key.get(name).map_or(&[][..], Vec::as_slice);
        let key =
            key::KeyVerifier { name, baseline, requests, revisions: &revisions, read_interval };
        key.check_current(current.get(name), &mut violations);
        order::check(&key, &mut violations);
    }
    violations
}

fn by_key(ops: &[JournalOperation]) -> BTreeMap<&str, Vec<KeyRequest<'_>>> {
    let mut by_key: BTreeMap<&str, Vec<KeyRequest<'_>>> = BTreeMap::new();
    for op in ops {
        for (item, write) in op.writes.iter().enumerate() {
            by_key.entry(&write.key).or_default().push(KeyRequest { op, item });
        }
    }
    by_key
}

fn known_revisions(
    baseline: &Baseline,
    ops: &[JournalOperation],
    current: &StoreContents,
    violations: &mut Vec<DurabilityViolation>,
) -> PutRevisions {
    let acknowledged = ops.iter().filter_map(|op| match op.outcome {
        ObservedOutcome::Applied { revision: Some(revision), .. } => Some((op.id, revision)),
        _ => None,
    });
    let mut revisions: PutRevisions = acknowledged.collect();
    let op_ids: BTreeSet<u64> = ops.iter().map(|op| op.id).collect();
    for (key, entry) in current {
        let old = baseline.contents.get(key).is_some_and(|old| old.revision == entry.revision);
        let Some((op, _)) =
            value::author(&entry.value).filter(|(op, _)| !old && op_ids.contains(op))
        else {
            continue;
        };
        let known = *revisions.entry(op).or_insert(entry.revision);
        if known != entry.revision {
            let detail = format!(
                "operation {op} has revision {} on this key, but revision {known} on another key \
                 or in its response",
                entry.revision
            );
            violations.push(DurabilityViolation {
                kind: ViolationKind::WrongRevision,
                key: key.clone(),
                detail,
            });
        }
    }
    revisions
}
