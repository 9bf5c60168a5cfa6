//! Selects the *target* of a restore, which is the last record to restore, without any I/O.
//! `restore_target.rs` calls this module.
//!
//! An archive has several histories if a store was cloned, rolled back or restored to an earlier
//! point. The target comes from the newest history that has a matching record. If the user could
//! also mean another history, the selection fails and the user must specify one. Two histories
//! *conflict* if it is unclear which one is newer.

mod outcome;
mod reachability;
mod search;

use kvstore_types::Revision;

pub(crate) use self::{
    outcome::{RestoreEndRecord, SelectionError},
    search::LogObjectPositions,
};
use self::{reachability::require_reachable, search::last_at};
use crate::{
    history::{ArchivedHistory, HistoryId},
    point_in_time::PointInTime,
};

/// The state to restore. The default is the end of the newest history.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreRequest {
    pub at: Option<PointInTime>,
    pub history: Option<HistoryId>,
    /// Makes the sink receive every write from this revision up to and including `at` as a log
    /// record. The restore then starts from an earlier snapshot, and may end slightly after `at`.
    pub replays_from: Option<Revision>,
}

/// Selects the requested record, provided that it can be restored from a snapshot and the log.
/// `histories` must be non-empty and sorted newest first.
pub(crate) fn select<'a>(
    histories: &'a [ArchivedHistory<'a>],
    request: RestoreRequest,
    positions: &LogObjectPositions,
) -> Result<RestoreEndRecord<'a>, SelectionError<'a>> {
    let histories: Vec<_> = histories
        .iter()
        .filter(|history| request.history.is_none_or(|id| history.id() == id))
        .collect();
    let (newest, others) = histories.split_first().ok_or(SelectionError::UnknownHistory)?;

    let Some(at) = request.at else {
        if let Some(other) = others.iter().find(|other| newest.conflicts_with(other)) {
            return Err(SelectionError::AmbiguousNewestHistory(newest.id(), other.id()));
        }
        return require_reachable(RestoreEndRecord::end_of(newest, newest.end), None);
    };

    select_at(&histories, at, positions)
}

/// Selects the record at a point in time from the newest history that has one, unless another
/// history makes that choice ambiguous.
fn select_at<'a>(
    histories: &[&'a ArchivedHistory<'a>],
    at: PointInTime,
    positions: &LogObjectPositions,
) -> Result<RestoreEndRecord<'a>, SelectionError<'a>> {
    if at.is_revision() && histories.iter().all(|history| at.is_after(history.end.position)) {
        return Err(SelectionError::AfterLastRevision);
    }

    let mut targets = Vec::new();
    for history in histories {
        if let Some(record) = last_at(history, at, positions)? {
            targets.push(record);
        }
    }
    let (target, others) = targets.split_first().ok_or(SelectionError::BeforeFirstSnapshot)?;

    for other in others {
        require_unambiguous(target, other, at)?;
    }
    let target = require_reachable(*target, Some(at))?;

    // Two histories that yield the same target record do not necessarily agree. If records are
    // missing directly after the target in the older history, the requested point may be among
    // them, so the request is ambiguous.
    for other in others.iter().filter(|other| other.record == target.record) {
        if let Err(SelectionError::InGap | SelectionError::Lost(..)) =
            require_reachable(*other, Some(at))
        {
            return Err(SelectionError::AmbiguousPointInTime(
                target.history.id(),
                other.history.id(),
            ));
        }
    }

    Ok(target)
}

/// Fails if the user could mean `other`, the record that `at` selects in an older history, instead
/// of `target`.
///
/// For example, history A has the revisions 1 to 100. A store is restored to revision 60 and starts
/// the newer history B. A request for revision 80 selects 60 in B and 80 in A. The request is
/// ambiguous, because A's record is closer and B lacks that record. A request for revision 50 is
/// not ambiguous, because B contains the record that A would restore.
fn require_unambiguous<'a>(
    target: &RestoreEndRecord<'a>,
    other: &RestoreEndRecord<'a>,
    at: PointInTime,
) -> Result<(), SelectionError<'a>> {
    // `other` only competes if it has writes that the target's history lacks, and if its history
    // has a snapshot from which a restore could start.
    let has_other_writes = !target.history.contains(other.record);
    let has_earlier_snapshot =
        other.history.snapshots().any(|snapshot| snapshot.last.number <= other.record.number);
    if !has_other_writes || !has_earlier_snapshot {
        return Ok(());
    }

    // The histories have diverged if each lacks the other's record. Otherwise, `other` is simply a
    // later record on the same timeline as the target.
    let have_diverged = !other.history.contains(target.record);
    if have_diverged && target.history.conflicts_with(other.history) {
        return Err(SelectionError::AmbiguousNewestHistory(
            target.history.id(),
            other.history.id(),
        ));
    }

    // The older history competes if its record is closer to the requested point, or if both
    // histories have reached the same revision with different writes.
    let target_distance = at.distance(target.position);
    let other_distance = at.distance(other.position);
    let is_other_closer = other_distance < target_distance;
    let is_revision_reused = have_diverged && at.is_revision() && other_distance == target_distance;
    if is_other_closer || is_revision_reused {
        return Err(SelectionError::AmbiguousPointInTime(target.history.id(), other.history.id()));
    }

    Ok(())
}
