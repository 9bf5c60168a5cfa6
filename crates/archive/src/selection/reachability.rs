//! Checks that a restore can reach its target record. The target is *reachable* if a snapshot at or
//! before it is followed by contiguous log up to the target.
//!
//! The log is not contiguous across a [hole](crate::history::holes), whether that is a gap or a
//! loss.

use kvstore_storage::RecordId;

use super::outcome::{RestoreEndRecord, SelectionError};
use crate::{
    history::{ArchivedHistory, Hole},
    object::ArchiveObject,
    point_in_time::PointInTime,
};

/// Rejects a target that cannot be reached from a snapshot. Also fails if records are missing
/// directly after the target and the requested point may be among them.
pub(super) fn require_reachable<'a>(
    target: RestoreEndRecord<'a>,
    at: Option<PointInTime>,
) -> Result<RestoreEndRecord<'a>, SelectionError<'a>> {
    if is_reachable(target.history, target.record) {
        if let Some(at) = at {
            reject_point_in_hole(&target, at)?;
        }
        return Ok(target);
    }

    match equivalent_before_gap(&target, at) {
        Some(object) => Ok(RestoreEndRecord::end_of(target.history, object)),
        None => Err(why_unreachable(&target)),
    }
}

fn is_reachable(history: &ArchivedHistory<'_>, record: RecordId) -> bool {
    history.base_snapshots_for(record.number).next().is_some()
}

/// Fails if `at` is after the target and a hole directly follows the target, because a missing
/// record may then be the one that was requested.
fn reject_point_in_hole(
    target: &RestoreEndRecord<'_>,
    at: PointInTime,
) -> Result<(), SelectionError<'static>> {
    if !at.is_after(target.position) {
        return Ok(());
    }

    let next_record = target.record.number + 1;
    match target.history.holes().iter().find(|hole| *hole.records.start() == next_record) {
        Some(hole) => Err(hole_error(hole)),
        None => Ok(()),
    }
}

/// Finds a substitute for a target that no snapshot reaches. The substitute is an earlier object
/// that can be restored and has the same state as the target, because the records between the two
/// contain no writes. Bootstrapping a cluster produces such records.
fn equivalent_before_gap<'a>(
    target: &RestoreEndRecord<'a>,
    at: Option<PointInTime>,
) -> Option<&'a ArchiveObject> {
    let history = target.history;
    let earlier = history.objects().filter(|object| {
        object.last.number < target.record.number && history.contains(object.last)
    });

    let equivalent = earlier.filter(|object| {
        // A request for a time compares only the timestamps, and one for a revision only the
        // revisions.
        let has_same_state = match at {
            Some(at) => at.distance(object.position) == at.distance(target.position),
            None => object.position == target.position,
        };
        has_same_state && is_reachable(history, object.last)
    });

    equivalent.max_by_key(|object| object.last.number)
}

fn why_unreachable(target: &RestoreEndRecord<'_>) -> SelectionError<'static> {
    let holes = target.history.holes();
    let hole_before_target = holes.iter().rfind(|hole| *hole.records.end() <= target.record.number);

    if let Some(hole) = hole_before_target {
        hole_error(hole)
    } else if target.history.snapshots().next().is_some() {
        SelectionError::BeforeFirstSnapshot
    } else {
        SelectionError::NoSnapshot
    }
}

fn hole_error(hole: &Hole) -> SelectionError<'static> {
    if hole.is_marked {
        SelectionError::InGap
    } else {
        SelectionError::Lost(*hole.records.start(), *hole.records.end())
    }
}
