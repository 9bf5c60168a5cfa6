//! Chooses the snapshot and the log objects from which a restore reaches its target record, without
//! any I/O. `selection/mod.rs` has chosen the target.

use std::collections::HashSet;

use kvstore_storage::RecordId;

use crate::{object::ArchiveObject, selection::RestoreEndRecord};

/// A snapshot and the log objects to replay from it to reach a target.
#[derive(Debug)]
pub(crate) struct RestorePlan<'a> {
    pub(crate) snapshot: &'a ArchiveObject,
    /// The log objects, each with the last record to apply from it.
    pub(crate) log: Vec<(&'a ArchiveObject, u64)>,
}

/// Returns the shortest plan that reaches a target without using the objects in `avoided`.
pub(crate) fn plan_restore<'a>(
    target: &RestoreEndRecord<'a>,
    avoided: &HashSet<String>,
) -> Option<RestorePlan<'a>> {
    let snapshots = target.history.base_snapshots_for(target.record.number);
    snapshots
        .rev()
        .filter(|snapshot| !is_avoided(snapshot, avoided))
        .find_map(|snapshot| plan_from(snapshot, target, avoided))
}

/// Returns the plan that starts at `snapshot`, or `None` if the log does not reach the target.
///
/// Two histories that have branched can use the same record number, but not the same `RecordId`,
/// which includes the incarnation. All records of one log object have the same incarnation.
fn plan_from<'a>(
    snapshot: &'a ArchiveObject,
    target: &RestoreEndRecord<'a>,
    avoided: &HashSet<String>,
) -> Option<RestorePlan<'a>> {
    let RestoreEndRecord { history, record: goal, .. } = *target;
    let objects = history.range_of(goal.number)?.objects.iter().copied();

    let mut reached = snapshot.last;
    let mut log = Vec::new();
    for object in objects.filter(|object| object.is_log() && !is_avoided(object, avoided)) {
        let last = history.last_record_in(object).number.min(goal.number);
        // The object must start directly after `reached` or contain it. Compare record IDs instead
        // of numbers, so that records are never applied to the state of another branch.
        let continues = object.before() == Some(reached) || object.covers(reached);
        if continues && last > reached.number {
            reached = RecordId { number: last, ..object.last };
            log.push((object, last));
        }
    }

    if reached == goal { Some(RestorePlan { snapshot, log }) } else { None }
}

fn is_avoided(object: &ArchiveObject, avoided: &HashSet<String>) -> bool {
    // The first test saves formatting the path of every object in the usual case.
    !avoided.is_empty() && avoided.contains(&object.to_string())
}
