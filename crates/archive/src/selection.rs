//! Selection: which history a restore follows, up to which record, and by which objects. Pure.
//!
//! Where the answer could be another one, there is none: the user names a history.

use std::{
    collections::{HashMap, HashSet},
    fmt,
    str::FromStr,
};

use kvstore_storage::{Position, RecordId};
use kvstore_types::{Revision, Timestamp};

use crate::{
    history::{History, HistoryId, minus},
    limits::{DAY, REVISIONS_PER_SYNC_MAX},
    object::ArchiveObject,
    restorable_range::format_time,
};

/// A moment of a history. It means the last record that is not later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointInTime {
    Time(Timestamp),
    Revision(Revision),
}

impl PointInTime {
    /// How far a position is before it; negative for a later one.
    fn distance(self, position: Position) -> i128 {
        match self {
            Self::Time(time) => {
                i128::from(time.as_micros()) - i128::from(position.stamp.as_micros())
            }
            Self::Revision(revision) => i128::from(revision.0) - i128::from(position.revision.0),
        }
    }

    /// The time of the last year that a revision would be as Unix seconds, milliseconds or microseconds.
    pub(crate) fn as_unix_time(self, now: Timestamp) -> Option<Timestamp> {
        let Self::Revision(Revision(number)) = self else { return None };
        let times = [1_000_000, 1_000, 1]
            .into_iter()
            .filter_map(|micros| i64::try_from(number).ok()?.checked_mul(micros));
        times
            .map(Timestamp::from_micros)
            .find(|time| minus(now, 365 * DAY) < *time && minus(*time, DAY) < now)
    }

    /// Whether more revisions lie between it and an earlier position than one sync has.
    pub(crate) fn is_far_after(self, position: Position) -> bool {
        matches!(self, Self::Revision(_)) && self.distance(position) > REVISIONS_PER_SYNC_MAX
    }
}

impl FromStr for PointInTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = || {
            text.parse::<jiff::Timestamp>()
                .map(|time| Self::Time(Timestamp::from_micros(time.as_microsecond())))
        };
        let point =
            text.parse().map(|revision| Self::Revision(Revision(revision))).or_else(|_| time());
        point.map_err(|_| "give a revision, or a time with its zone, such as 2026-12-21T12:00:00Z or 2026-12-21T13:00:00+01:00")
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

/// What to restore. By default the end of the newest history.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreRequest {
    pub at: Option<PointInTime>,
    pub history: Option<HistoryId>,
}

/// The positions of all records in the log objects that were downloaded, by path.
pub(crate) type Positions = HashMap<String, Vec<Position>>;

/// A record of a history.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RestoreTarget<'a> {
    pub(crate) history: &'a History<'a>,
    /// An object that has it.
    pub(crate) object: &'a ArchiveObject,
    pub(crate) record: RecordId,
    pub(crate) position: Position,
}

/// Why there is no target.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SelectionError<'a> {
    /// The positions in this object decide.
    Unread(&'a ArchiveObject),
    UnknownHistory,
    /// Either of the two may be the newer one.
    SideBySide(HistoryId, HistoryId),
    /// The first is the newer one, and the second has other writes up to the moment.
    BetweenBranches(HistoryId, HistoryId),
    BeforeFirstSnapshot,
    AfterLastRevision,
    /// The revision lies far within those that a restore has skipped.
    SkippedRevision,
    /// The records were given up, or no snapshot followed that.
    InGap,
    /// These records are missing, and no marker says so.
    Lost(u64, u64),
    NoSnapshot,
}

/// The record that is wanted, where a snapshot and the log lead to it. `histories` are in their order, and not empty.
pub(crate) fn select<'a>(
    histories: &'a [History<'a>],
    request: RestoreRequest,
    positions: &Positions,
) -> Result<RestoreTarget<'a>, SelectionError<'a>> {
    let histories: Vec<_> = histories
        .iter()
        .filter(|history| request.history.is_none_or(|id| history.id() == id))
        .collect();
    let (newest, others) = histories.split_first().ok_or(SelectionError::UnknownHistory)?;
    let Some(at) = request.at else {
        if let Some(other) = others.iter().find(|other| newest.conflicts_with(other)) {
            return Err(SelectionError::SideBySide(newest.id(), other.id()));
        }
        return reachable(
            RestoreTarget {
                history: newest,
                object: newest.end,
                record: newest.end.last,
                position: newest.end.position,
            },
            None,
        );
    };
    if matches!(at, PointInTime::Revision(_))
        && histories.iter().all(|history| at.distance(history.end.position) > 0)
    {
        return Err(SelectionError::AfterLastRevision);
    }
    let targets: Vec<_> = histories
        .iter()
        .filter_map(|history| last_at(history, at, positions).transpose())
        .collect::<Result<_, _>>()?;
    let (target, others) = targets.split_first().ok_or(SelectionError::BeforeFirstSnapshot)?;
    let has_other_writes = |other: &&RestoreTarget<'_>| {
        !target.history.contains(other.record)
            && other.history.snapshots().any(|snapshot| snapshot.last.number <= other.record.number)
    };
    for other in others.iter().filter(has_other_writes) {
        let (own, theirs) = (at.distance(target.position), at.distance(other.position));
        let have_diverged = !other.history.contains(target.record);
        if have_diverged && target.history.conflicts_with(other.history) {
            return Err(SelectionError::SideBySide(target.history.id(), other.history.id()));
        }
        if theirs < own || have_diverged && theirs == own && matches!(at, PointInTime::Revision(_))
        {
            return Err(SelectionError::BetweenBranches(target.history.id(), other.history.id()));
        }
    }
    let target = reachable(*target, Some(at))?;
    // The moment may lie among the records that an older branch lacks.
    let ends_at_hole = |other: &&RestoreTarget<'_>| {
        matches!(
            reachable(**other, Some(at)),
            Err(SelectionError::InGap | SelectionError::Lost(..))
        )
    };
    match others.iter().filter(|other| other.record == target.record).find(ends_at_hole) {
        Some(other) => {
            Err(SelectionError::BetweenBranches(target.history.id(), other.history.id()))
        }
        None => Ok(target),
    }
}

/// The last record of a history that is not later than a moment.
fn last_at<'a>(
    history: &'a History<'a>,
    at: PointInTime,
    positions: &Positions,
) -> Result<Option<RestoreTarget<'a>>, SelectionError<'a>> {
    let mut found: Option<RestoreTarget<'a>> = None;
    for object in history.objects().rev() {
        let last = history.last_of(object);
        if at.distance(object.lowest()) < 0
            || found.is_some_and(|found| found.record.number >= last.number)
        {
            continue;
        }
        let within = if last == object.last && at.distance(object.position) >= 0 {
            Some((last.number, object.position))
        } else {
            let positions =
                positions.get(&object.to_string()).ok_or(SelectionError::Unread(object))?;
            (object.first()..=last.number)
                .zip(positions.iter().copied())
                .filter(|(_, position)| at.distance(*position) >= 0)
                .last()
        };
        if let Some((number, position)) =
            within.filter(|(number, _)| found.is_none_or(|found| found.record.number < *number))
        {
            found = Some(RestoreTarget {
                history,
                object,
                record: RecordId { number, ..last },
                position,
            });
        }
    }
    Ok(found)
}

/// Refuses a target that no snapshot leads to, and a moment that may lie in the missing records after it.
fn reachable<'a>(
    target: RestoreTarget<'a>,
    at: Option<PointInTime>,
) -> Result<RestoreTarget<'a>, SelectionError<'a>> {
    let (history, number) = (target.history, target.record.number);
    let holes = history.holes();
    let hole = if history.bases_of(number).next().is_some() {
        holes.iter().find(|(records, _)| {
            *records.start() == number + 1 && at.is_some_and(|at| at.distance(target.position) > 0)
        })
    } else if let Some(object) = equivalent_before_gap(&target, at) {
        return Ok(RestoreTarget {
            history,
            object,
            record: object.last,
            position: object.position,
        });
    } else {
        let before_first = if history.snapshots().next().is_some() {
            SelectionError::BeforeFirstSnapshot
        } else {
            SelectionError::NoSnapshot
        };
        Some(holes.iter().rfind(|(records, _)| *records.end() <= number).ok_or(before_first)?)
    };
    match hole {
        None => Ok(target),
        Some((_, true)) => Err(SelectionError::InGap),
        Some((records, false)) => Err(SelectionError::Lost(*records.start(), *records.end())),
    }
}

/// A restorable object that ends at the same moment as a later target: the records between them wrote nothing, as when a cluster was begun.
fn equivalent_before_gap<'a>(
    target: &RestoreTarget<'a>,
    at: Option<PointInTime>,
) -> Option<&'a ArchiveObject> {
    let history = target.history;
    let is_same = |position| {
        at.map_or(position == target.position, |at| {
            at.distance(position) == at.distance(target.position)
        })
    };
    let earlier = history.objects().filter(|object| {
        object.last.number < target.record.number && history.contains(object.last)
    });
    let same = earlier.filter(|object| {
        is_same(object.position) && history.bases_of(object.last.number).next().is_some()
    });
    same.max_by_key(|object| object.last.number)
}

/// A snapshot, and the log objects that lead from it to a target.
#[derive(Debug)]
pub(crate) struct RestorePlan<'a> {
    pub(crate) snapshot: &'a ArchiveObject,
    /// Each with the last record that is taken of it.
    pub(crate) log: Vec<(&'a ArchiveObject, u64)>,
}

/// The shortest route to a target without the objects at these paths.
pub(crate) fn plan_restore<'a>(
    target: &RestoreTarget<'a>,
    avoided: &HashSet<String>,
) -> Option<RestorePlan<'a>> {
    let (history, goal) = (target.history, target.record);
    let is_usable =
        |object: &&ArchiveObject| avoided.is_empty() || !avoided.contains(&object.to_string());
    let objects = &history.range_of(goal.number)?.objects;
    history.bases_of(goal.number).rev().filter(is_usable).find_map(|snapshot| {
        let (mut reached, mut log) = (snapshot.last, Vec::new());
        for object in objects.iter().copied().filter(|object| object.is_log()).filter(is_usable) {
            let last = history.last_of(object).number.min(goal.number);
            // By ids, not by numbers: records are never applied to the state of another branch.
            if last > reached.number && (object.before() == Some(reached) || object.covers(reached))
            {
                reached = RecordId { number: last, ..object.last };
                log.push((object, last));
            }
        }
        (reached == goal).then_some(RestorePlan { snapshot, log })
    })
}
