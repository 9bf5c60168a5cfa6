//! Matches the deletes in a transcript with the delete requests in the journal.
//!
//! A put in the feed has a value that identifies its request, but a delete has no value. Revisions
//! cannot link a delete to its request either, because the response to a delete request has no
//! revision. A request can therefore match any delete of the same key, as long as the request's
//! timing is consistent with the puts before and after that delete. The check looks for an
//! assignment that uses every delete and every acknowledged request. It goes through the deletes in
//! feed order, and assigns to each the matching request with the earliest acknowledgment (earliest
//! deadline first). This finds such an assignment if one exists.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::expected::{ExpectedWrites, Presence, UniqueChange};
use super::findings::{FindingKind, Findings};
use super::transcript::ChangeKind;
use crate::journal::JournalKeyChange;

pub(super) fn check_deletes(
    changes: &[UniqueChange<'_>],
    writes: &ExpectedWrites<'_>,
    findings: &mut Findings,
) {
    let mut keys: BTreeMap<&str, KeyDeletes> = BTreeMap::new();
    for write in writes.values().filter(|write| write.presence != Presence::Forbidden) {
        let completed = if write.presence == Presence::Required { write.completed } else { NEVER };
        for sent in write.op.writes.iter().filter(|sent| sent.change == JournalKeyChange::Delete) {
            let request = DeleteRequest { completed, invoked: write.op.invoked, id: write.op.id };
            keys.entry(&sent.key).or_default().requests.push(request);
        }
    }
    for (key, delete) in received_deletes(changes) {
        keys.entry(key).or_default().received.push(delete);
    }
    for (key, deletes) in keys {
        let (mut requests, mut revisions) = deletes.unmatched();
        loop {
            let (kind, detail) = match (requests.pop(), revisions.pop()) {
                (Some(id), Some(revision)) => (
                    FindingKind::Reordered,
                    format!("the delete at revision {revision} is out of place for operation {id}"),
                ),
                (Some(id), None) => (FindingKind::Missed, format!("the delete of operation {id}")),
                (None, Some(revision)) => (
                    FindingKind::Unexpected,
                    format!("no applied request made the delete at revision {revision}"),
                ),
                (None, None) => break,
            };
            findings.add(kind, key, &detail);
        }
    }
}

/// The completion time given to a request that may be missing from the feed, for example because
/// its outcome is unknown. Such a request sorts last, so required requests are matched first.
const NEVER: u64 = u64::MAX;

#[derive(Default)]
struct KeyDeletes {
    requests: Vec<DeleteRequest>,
    received: Vec<ReceivedDelete>,
}

/// Requests are ordered by their completion time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DeleteRequest {
    completed: u64,
    invoked: u64,
    id: u64,
}

struct ReceivedDelete {
    revision: u64,
    /// The latest invocation time among the puts that precede this delete in the feed. A matching
    /// request must have completed after this time.
    completed_after: u64,
    /// The earliest acknowledgment time among the puts that follow this delete in the feed. A
    /// matching request must have been invoked before this time.
    invoked_before: u64,
}

fn received_deletes<'a>(changes: &[UniqueChange<'a>]) -> Vec<(&'a str, ReceivedDelete)> {
    let mut earliest = NEVER;
    let mut acknowledgments = Vec::with_capacity(changes.len());
    for unique in changes.iter().rev() {
        earliest = earliest.min(unique.author.map_or(NEVER, |(write, _)| write.completed));
        acknowledgments.push(earliest);
    }
    let (mut completed_after, mut deletes) = (0, Vec::new());
    for (unique, invoked_before) in changes.iter().zip(acknowledgments.into_iter().rev()) {
        completed_after =
            completed_after.max(unique.author.map_or(0, |(write, _)| write.op.invoked));
        if unique.change.kind == ChangeKind::Delete {
            let revision = unique.change.revision;
            let delete = ReceivedDelete { revision, completed_after, invoked_before };
            deletes.push((unique.change.key.as_str(), delete));
        }
    }
    deletes
}

impl KeyDeletes {
    /// Returns the IDs of the acknowledged requests without a delete, and the revisions of the
    /// deletes without a request.
    fn unmatched(mut self) -> (Vec<u64>, Vec<u64>) {
        self.requests.sort_by_key(|request| request.invoked);
        let mut waiting = self.requests.into_iter().peekable();
        let (mut begun, mut left, mut revisions) = (BinaryHeap::new(), Vec::new(), Vec::new());
        for delete in self.received {
            while let Some(request) = waiting.next_if(|next| next.invoked < delete.invoked_before) {
                begun.push(Reverse(request));
            }
            loop {
                match begun.pop() {
                    Some(Reverse(request)) if request.completed < delete.completed_after => {
                        left.push(request);
                    }
                    Some(_) => break,
                    None => {
                        revisions.push(delete.revision);
                        break;
                    }
                }
            }
        }
        left.extend(begun.into_iter().map(|Reverse(request)| request).chain(waiting));
        let required = left.into_iter().filter(|request| request.completed != NEVER);
        (required.map(|request| request.id).collect(), revisions)
    }
}
