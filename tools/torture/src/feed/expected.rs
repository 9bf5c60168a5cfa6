//! Derives from the journal which writes must, may and must not appear in a watcher's transcript.

use std::collections::BTreeMap;

use super::transcript::{ChangeKind, ReceivedChange, Transcript};
use crate::journal::{JournalOperation, ObservedOutcome};

/// The first occurrence of a change in a transcript.
pub(super) struct UniqueChange<'a> {
    pub(super) position: usize,
    pub(super) change: &'a ReceivedChange,
    /// For a put, the write that made it and the index of its item.
    pub(super) author: Option<(&'a ExpectedWrite<'a>, usize)>,
}

/// A request, combined with its retries.
pub(super) struct ExpectedWrite<'a> {
    /// The first attempt.
    pub(super) op: &'a JournalOperation,
    pub(super) presence: Presence,
    /// The revision in the response, if there was one.
    pub(super) revision: Option<u64>,
    /// The logical time of the acknowledgment, or `u64::MAX` if there was none.
    pub(super) completed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Required,
    /// The outcome is unknown, or the write may be in a gap that a 410 response announced.
    Optional,
    Forbidden,
}

/// The writes by the ID of their request.
pub(super) type ExpectedWrites<'a> = BTreeMap<u64, ExpectedWrite<'a>>;

pub(super) fn expected_writes<'a>(
    ops: &'a [JournalOperation],
    transcript: &Transcript,
) -> ExpectedWrites<'a> {
    let mut writes = ExpectedWrites::new();
    for op in ops {
        let is_retry = writes.contains_key(&op.id);
        let write = writes.entry(op.id).or_insert(ExpectedWrite {
            op,
            presence: Presence::Optional,
            revision: None,
            completed: u64::MAX,
        });
        match op.outcome {
            ObservedOutcome::Applied { revision, completed, .. } => {
                (write.presence, write.revision) = (Presence::Required, revision);
                write.completed = write.completed.min(completed);
            }
            // For a retry, `NotApplied` means that the server replayed the original response
            // instead of applying the write again. This proves that an earlier attempt was applied.
            ObservedOutcome::NotApplied if is_retry => write.presence = Presence::Required,
            ObservedOutcome::NotApplied => write.presence = Presence::Forbidden,
            ObservedOutcome::Unknown => {}
        }
    }
    mark_optional_in_gaps(&mut writes, transcript);
    writes
}

/// Marks every write that may be within a gap as optional. A write is outside a gap only if it is
/// known to precede or follow that gap.
///
/// Write A precedes a gap if the watcher received some put B before the gap, and A was acknowledged
/// before B began. A write follows a gap if it began after the watcher had resynchronized.
fn mark_optional_in_gaps(writes: &mut ExpectedWrites<'_>, transcript: &Transcript) {
    for gap in &transcript.gaps {
        let invocations =
            transcript.changes.iter().take(gap.position).filter_map(|change| match change.kind {
                ChangeKind::Put { author, .. } => Some(writes.get(&author?.0)?.op.invoked),
                ChangeKind::Delete | ChangeKind::Expire => None,
            });
        let began = invocations.max().unwrap_or(0);
        for write in writes.values_mut().filter(|write| write.presence == Presence::Required) {
            if write.completed > began && write.op.invoked_at <= gap.ended_at {
                write.presence = Presence::Optional;
            }
        }
    }
}
