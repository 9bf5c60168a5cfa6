//! The durability and atomicity check after a crash: a pure function from the state before, the journal of requests, and the current state
//! to violations such as lost writes, resurrected values and partial batches.
//!
//! Revisions order the puts of a key. Responses to deletes have no revision, so real time orders them: a request that was sent after the
//! response to another one comes after it. A request without a response may have taken effect at any time up to the crash. Each check
//! settles whether it did: the next one starts from the state that was read, so nothing may change by itself.

mod key;
mod order;
#[cfg(test)]
mod tests;
mod types;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use types::{Baseline, Contents, Fault, FaultKind, ReadEntry, ReadInterval};
use types::{Request, Revisions};

use crate::journal::{self, Answer, Op};
use crate::value;

/// Compares the current state with the state before and all requests since.
pub(crate) fn verify(
    before: &Baseline,
    ops: &[Op],
    now: &Contents,
    during: ReadInterval,
) -> Vec<Fault> {
    let mut faults = Vec::new();
    let revisions = known_revisions(before, ops, now, &mut faults);
    let keys: BTreeSet<&str> = journal::keys(ops)
        .into_iter()
        .chain(before.contents.keys().chain(now.keys()).map(String::as_str))
        .collect();
    let by_key = by_key(ops);
    for name in keys {
        let requests = by_key.get(name).map_or(&[][..], Vec::as_slice);
        let key = key::History { name, before, requests, revisions: &revisions, during };
        key.check_now(now.get(name), &mut faults);
        order::check(&key, &mut faults);
    }
    faults
}

fn by_key(ops: &[Op]) -> BTreeMap<&str, Vec<Request<'_>>> {
    let mut by_key: BTreeMap<&str, Vec<Request<'_>>> = BTreeMap::new();
    for op in ops {
        for (item, write) in op.writes.iter().enumerate() {
            by_key.entry(&write.key).or_default().push(Request { op, item });
        }
    }
    by_key
}

fn known_revisions(
    before: &Baseline,
    ops: &[Op],
    now: &Contents,
    faults: &mut Vec<Fault>,
) -> Revisions {
    let answered = ops.iter().filter_map(|op| match op.answer {
        Answer::Applied { revision: Some(revision), .. } => Some((op.id, revision)),
        _ => None,
    });
    let mut revisions: Revisions = answered.collect();
    let here: BTreeSet<u64> = ops.iter().map(|op| op.id).collect();
    for (key, entry) in now {
        let old = before.contents.get(key).is_some_and(|old| old.revision == entry.revision);
        let Some((op, _)) = value::author(&entry.value).filter(|(op, _)| !old && here.contains(op))
        else {
            continue;
        };
        let known = *revisions.entry(op).or_insert(entry.revision);
        if known != entry.revision {
            let detail = format!(
                "operation {op} has revision {} here and revision {known} elsewhere or in its answer",
                entry.revision
            );
            faults.push(Fault { kind: FaultKind::Revision, key: key.clone(), detail });
        }
    }
    revisions
}
