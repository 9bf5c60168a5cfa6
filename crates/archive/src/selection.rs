//! Selects the history, the target record and the objects for a restore, without any I/O.
//!
//! A *history* is one timeline of revisions. An archive has several if a store was cloned, rolled
//! back or restored to an earlier point. A *hole* is a range of records that a history lacks. It is
//! a *gap* if a marker shows that the records were never archived, and otherwise they are *lost*.
//! The *target* is the last record to restore. It is *reachable* if a snapshot at or before it is
//! followed by contiguous log up to the target.
//!
//! Two histories *conflict* if it is unclear which one is current, for example because both were
//! written at the same time. A record's *position* is its revision and timestamp. The name of a log
//! object gives only its lowest position (`lowest`) and the position of its last record.
//!
//! A restore uses this module in three steps:
//!
//! 1. `select` finds the target. If the choice between histories is ambiguous, selection fails and
//!    the user must specify a history.
//! 2. If `select` returns `Unread`, the name of a log object was not enough to find the target. The
//!    caller downloads the object, adds its record positions to `positions`, and repeats step 1.
//! 3. `plan_restore` chooses the snapshot and the log objects that lead to the target.

use std::{
    collections::{HashMap, HashSet},
    fmt,
    str::FromStr,
};

use kvstore_storage::{Position, RecordId};
use kvstore_types::{Revision, Timestamp};

use crate::{
    history::{ArchivedHistory, HistoryId, Hole, minus},
    limits::{DAY, REVISIONS_PER_SYNC_MAX},
    object::ArchiveObject,
    restorable_range::format_time,
};

/// The length of a second, a millisecond and a microsecond, in microseconds.
const UNIX_TIME_UNITS: [i64; 3] = [1_000_000, 1_000, 1];

/// A point in a history, given as a time or a revision. It selects the last record at or before
/// that point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointInTime {
    Time(Timestamp),
    Revision(Revision),
}

impl PointInTime {
    const fn is_revision(self) -> bool {
        matches!(self, Self::Revision(_))
    }

    /// Returns how far a position is before this point. The result is negative for a later
    /// position.
    fn distance(self, position: Position) -> i128 {
        match self {
            Self::Time(time) => {
                i128::from(time.as_micros()) - i128::from(position.stamp.as_micros())
            }
            Self::Revision(revision) => i128::from(revision.0) - i128::from(position.revision.0),
        }
    }

    /// Returns whether a position is at or before this point.
    fn includes(self, position: Position) -> bool {
        self.distance(position) >= 0
    }

    fn is_after(self, position: Position) -> bool {
        self.distance(position) > 0
    }

    /// Interprets a revision as Unix seconds, milliseconds or microseconds, if that gives a time
    /// within the last year.
    pub(crate) fn as_unix_time(self, now: Timestamp) -> Option<Timestamp> {
        let Self::Revision(Revision(number)) = self else { return None };
        let number = i64::try_from(number).ok()?;

        UNIX_TIME_UNITS
            .into_iter()
            .filter_map(|unit| number.checked_mul(unit))
            .map(Timestamp::from_micros)
            .find(|time| is_recent(*time, now))
    }

    /// Returns whether this point is a revision that exceeds the revision of `position` by more
    /// than `REVISIONS_PER_SYNC_MAX`.
    pub(crate) fn is_far_after(self, position: Position) -> bool {
        self.is_revision() && self.distance(position) > REVISIONS_PER_SYNC_MAX
    }
}

/// Returns whether a time is less than a year in the past and less than a day in the future.
fn is_recent(time: Timestamp, now: Timestamp) -> bool {
    minus(now, 365 * DAY) < time && minus(time, DAY) < now
}

impl FromStr for PointInTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(revision) = text.parse() {
            return Ok(Self::Revision(Revision(revision)));
        }

        let time: jiff::Timestamp = text.parse().map_err(|_| {
            "expected a revision, or a time with a time zone, such as 2026-12-21T12:00:00Z or \
             2026-12-21T13:00:00+01:00"
        })?;
        Ok(Self::Time(Timestamp::from_micros(time.as_microsecond())))
    }
}

impl fmt::Display for PointInTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(time) => f.write_str(&format_time(*time)),
            Self::Revision(revision) => write!(f, "revision {revision}"),
        }
    }
}

/// The state to restore. The default is the end of the newest history.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreRequest {
    pub at: Option<PointInTime>,
    pub history: Option<HistoryId>,
    /// Makes the sink receive every write from this revision up to and including `at` as a log
    /// record. The restore then starts from an earlier snapshot, and may end slightly after `at`.
    pub replays_from: Option<Revision>,
}

/// The positions of all records in each downloaded log object, by path.
pub(crate) type LogObjectPositions = HashMap<String, Vec<Position>>;

/// The record that a restore ends with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RestoreEndRecord<'a> {
    pub(crate) history: &'a ArchivedHistory<'a>,
    /// An object that contains the record.
    pub(crate) object: &'a ArchiveObject,
    pub(crate) record: RecordId,
    pub(crate) position: Position,
}

impl<'a> RestoreEndRecord<'a> {
    /// Returns the last record of `object`.
    const fn end_of(history: &'a ArchivedHistory<'a>, object: &'a ArchiveObject) -> Self {
        Self { history, object, record: object.last, position: object.position }
    }
}

/// The reason why no target could be selected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SelectionError<'a> {
    /// This object must be downloaded, because the result depends on the positions of its records.
    Unread(&'a ArchiveObject),
    UnknownHistory,
    /// It is unclear which of the two histories is newer.
    AmbiguousNewestHistory(HistoryId, HistoryId),
    /// The first history is newer, but the second has different writes up to the requested point.
    AmbiguousPointInTime(HistoryId, HistoryId),
    BeforeFirstSnapshot,
    AfterLastRevision,
    /// The requested revision is probably a Unix time that was passed by mistake. A restored store
    /// skips a large range of revisions, and this revision is in such a range, because it exceeds
    /// the preceding write's revision by more than `REVISIONS_PER_SYNC_MAX`. It also looks like a
    /// recent Unix time.
    SkippedRevision,
    /// The requested point is in a marked gap, or after a gap but before the next snapshot.
    InGap,
    /// These records are missing and have no gap marker.
    Lost(u64, u64),
    NoSnapshot,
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

    let targets: Vec<_> = histories
        .iter()
        .filter_map(|history| last_at(history, at, positions).transpose())
        .collect::<Result<_, _>>()?;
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

/// Returns the last record of a history at or before a point in time.
fn last_at<'a>(
    history: &'a ArchivedHistory<'a>,
    at: PointInTime,
    positions: &LogObjectPositions,
) -> Result<Option<RestoreEndRecord<'a>>, SelectionError<'a>> {
    // Objects may overlap, so the search cannot stop at the first object with a match.
    let mut found: Option<RestoreEndRecord<'a>> = None;
    for object in history.objects().rev() {
        let starts_too_late = !at.includes(object.lowest());
        let last = history.last_record_in(object).number;
        let cannot_improve = found.is_some_and(|found| found.record.number >= last);
        if starts_too_late || cannot_improve {
            continue;
        }

        if let Some(candidate) = last_in_object_at(history, object, at, positions)?
            && found.is_none_or(|found| found.record.number < candidate.record.number)
        {
            found = Some(candidate);
        }
    }
    Ok(found)
}

/// Returns the last record of an object that belongs to `history` and is at or before `at`.
fn last_in_object_at<'a>(
    history: &'a ArchivedHistory<'a>,
    object: &'a ArchiveObject,
    at: PointInTime,
    positions: &LogObjectPositions,
) -> Result<Option<RestoreEndRecord<'a>>, SelectionError<'a>> {
    // A history can branch off in the middle of an object, so `last` may precede `object.last`. If
    // the object's own last record qualifies, the name of the object is enough to select it.
    let last = history.last_record_in(object);
    if last == object.last && at.includes(object.position) {
        return Ok(Some(RestoreEndRecord::end_of(history, object)));
    }

    let positions = positions.get(&object.to_string()).ok_or(SelectionError::Unread(object))?;
    // The object's records have consecutive numbers, and their IDs differ only in that number.
    let records = (object.first()..=last.number).zip(positions.iter().copied());
    let found = records.filter(|(_, position)| at.includes(*position)).last();

    Ok(found.map(|(number, position)| RestoreEndRecord {
        history,
        object,
        record: RecordId { number, ..last },
        position,
    }))
}

/// Rejects a target that cannot be reached from a snapshot. Also fails if records are missing
/// directly after the target and the requested point may be among them.
fn require_reachable<'a>(
    target: RestoreEndRecord<'a>,
    at: Option<PointInTime>,
) -> Result<RestoreEndRecord<'a>, SelectionError<'a>> {
    let history = target.history;
    let number = target.record.number;
    let holes = history.holes();

    let has_base_snapshot = history.base_snapshots_for(number).next().is_some();
    if has_base_snapshot {
        let is_point_after_target = at.is_some_and(|at| at.is_after(target.position));
        let hole_after_target = holes.iter().find(|hole| *hole.records.start() == number + 1);
        if is_point_after_target && let Some(hole) = hole_after_target {
            return Err(hole_error(hole));
        }
        return Ok(target);
    }

    if let Some(object) = equivalent_before_gap(&target, at) {
        return Ok(RestoreEndRecord::end_of(history, object));
    }

    // No snapshot reaches the target, so only the reason remains to be determined.
    let hole_before_target = holes.iter().rfind(|hole| *hole.records.end() <= number);
    if let Some(hole) = hole_before_target {
        Err(hole_error(hole))
    } else if history.snapshots().next().is_some() {
        Err(SelectionError::BeforeFirstSnapshot)
    } else {
        Err(SelectionError::NoSnapshot)
    }
}

fn hole_error(hole: &Hole) -> SelectionError<'static> {
    if hole.is_marked {
        SelectionError::InGap
    } else {
        SelectionError::Lost(*hole.records.start(), *hole.records.end())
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

    let same = earlier.filter(|object| {
        // A request for a time compares only the timestamps, and one for a revision only the
        // revisions.
        let has_same_state = match at {
            Some(at) => at.distance(object.position) == at.distance(target.position),
            None => object.position == target.position,
        };
        has_same_state && history.base_snapshots_for(object.last.number).next().is_some()
    });

    same.max_by_key(|object| object.last.number)
}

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
/// A `RecordId` is a record's number and its *incarnation*, which identifies the run of the log
/// writer. Two histories that have branched can use the same number, but not the same ID. All
/// records of one log object have the same incarnation.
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

    (reached == goal).then_some(RestorePlan { snapshot, log })
}

fn is_avoided(object: &ArchiveObject, avoided: &HashSet<String>) -> bool {
    // The first test saves formatting the path of every object in the usual case.
    !avoided.is_empty() && avoided.contains(&object.to_string())
}
