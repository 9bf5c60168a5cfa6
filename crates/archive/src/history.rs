//! Histories: the branches of an archive, found from the names of its objects. Pure.
//!
//! The records of a run are one line, and its first object names the record that it goes on from. So runs form trees. A history is the way from
//! a root to a run's end that no other run goes on from. A clone, a volume that was set back and a restore to an earlier moment each add one.

use std::{
    collections::{BTreeMap, HashSet},
    fmt,
    ops::RangeInclusive,
    str::FromStr,
    time::Duration,
};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::{
    limits::DAY,
    object::{ArchiveObject, ObjectKind},
};

/// The name of a history: its last run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryId(pub(crate) u64);

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for HistoryId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self).map_err(
            |_| "a history is named by 16 hex digits, as `kvstore archive status` shows them",
        )
    }
}

#[derive(Debug)]
pub(crate) struct History<'a> {
    /// The object with its last record.
    pub(crate) end: &'a ArchiveObject,
    /// When its last run was last written, by the clock of the storage.
    pub(crate) written: Timestamp,
    /// The same by the clock of the store.
    pub(crate) time: Timestamp,
    /// In their order. Records are missing between each two.
    pub(crate) ranges: Vec<ContiguousRange<'a>>,
    /// Its runs, each with the last record that it has of them.
    limits: BTreeMap<u64, u64>,
}

/// Objects that have all records from one to another.
#[derive(Debug)]
pub(crate) struct ContiguousRange<'a> {
    /// It has the records after this one.
    pub(crate) after: u64,
    pub(crate) last: u64,
    /// In the order of their first records. They may overlap.
    pub(crate) objects: Vec<&'a ArchiveObject>,
}

/// The objects of one run.
struct Incarnation<'a> {
    objects: Vec<&'a ArchiveObject>,
    /// The one that reaches furthest.
    end: &'a ArchiveObject,
}

/// All histories, the one that was written last first.
pub(crate) fn histories(objects: &[ArchiveObject]) -> Vec<History<'_>> {
    let mut incarnations: BTreeMap<u64, Incarnation<'_>> = BTreeMap::new();
    for object in objects {
        let incarnation = incarnations
            .entry(object.last.incarnation)
            .or_insert(Incarnation { objects: Vec::new(), end: object });
        incarnation.objects.push(object);
        if object.last.number > incarnation.end.last.number {
            incarnation.end = object;
        }
    }
    let parents: BTreeMap<u64, RecordId> = incarnations
        .iter()
        .filter_map(|(id, incarnation)| Some((*id, incarnation.parent(&incarnations)?)))
        .collect();
    let reaches_end = |parent: &&RecordId| {
        incarnations
            .get(&parent.incarnation)
            .is_some_and(|incarnation| parent.number >= incarnation.end.last.number)
    };
    let continued: HashSet<u64> =
        parents.values().filter(reaches_end).map(|parent| parent.incarnation).collect();
    let ends = incarnations.iter().filter(|(id, _)| !continued.contains(id));
    let mut histories: Vec<_> = ends
        .map(|(_, incarnation)| History::ending_with(incarnation, &incarnations, &parents))
        .collect();
    histories.sort_by_key(|history| std::cmp::Reverse((history.written, history.time)));
    histories
}

impl Incarnation<'_> {
    /// The record that it goes on from, if the archive has that run.
    fn parent(&self, incarnations: &BTreeMap<u64, Self>) -> Option<RecordId> {
        let links = self.objects.iter().filter_map(|object| Some((*object, object.before()?)));
        let links = links.filter(|(_, before)| {
            before.incarnation != self.end.last.incarnation
                && incarnations.contains_key(&before.incarnation)
        });
        // The log knows its predecessor; a gap's marker may guess it.
        let (object, guess) =
            match links.max_by_key(|(object, before)| (object.is_log(), before.number)) {
                Some((object, before)) if object.is_log() => return Some(before),
                Some(link) => link,
                None => {
                    // The object with the link is lost. What its store wrote before comes before it, so that the loss is seen.
                    let first = self.objects.iter().min_by_key(|object| object.after())?;
                    let written = self.objects.iter().map(|object| object.written).min()?;
                    let ends = incarnations.values().map(|incarnation| incarnation.end);
                    let earlier = ends.filter(|end| {
                        end.store == self.end.store
                            && end.last.number < first.after()
                            && end.written <= written
                    });
                    (*first, earlier.map(|end| end.last).max_by_key(|last| last.number)?)
                }
            };
        // Data that is older than that record was set back. Taken as its successor, it would hide the moments in between.
        let is_rolled_back = incarnations
            .get(&guess.incarnation)?
            .last_write_until(guess.number)
            .is_some_and(|time| object.lowest().stamp < time);
        (!is_rolled_back).then_some(guess)
    }

    /// The time of the last write in the objects that end up to this record.
    fn last_write_until(&self, record: u64) -> Option<Timestamp> {
        let with_writes = self
            .objects
            .iter()
            .filter(|object| object.last.number <= record && object.position.revision.0 > 0);
        with_writes.max_by_key(|object| object.last.number).map(|object| object.position.stamp)
    }
}

impl<'a> History<'a> {
    fn ending_with(
        last: &Incarnation<'a>,
        incarnations: &BTreeMap<u64, Incarnation<'a>>,
        parents: &BTreeMap<u64, RecordId>,
    ) -> Self {
        let ancestors = std::iter::successors(Some(last.end.last), |id| {
            parents.get(&id.incarnation).copied().filter(|parent| parent.number < id.number)
        });
        let taken = last.objects.iter().filter_map(|object| object.taken());
        let mut history = Self {
            end: last.end,
            written: last.objects.iter().map(|object| object.written).max().unwrap_or_default(),
            time: taken.fold(last.end.position.stamp, Timestamp::max),
            ranges: Vec::new(),
            limits: ancestors.map(|id| (id.incarnation, id.number)).collect(),
        };
        let candidates = history
            .limits
            .keys()
            .filter_map(|incarnation| incarnations.get(incarnation))
            .flat_map(|incarnation| incarnation.objects.iter().copied());
        let mut objects: Vec<_> =
            candidates.filter(|object| history.last_of(object).number >= object.first()).collect();
        objects.sort_by_key(|object| (object.after(), object.last.number, object.taken()));
        history.ranges = history.build_ranges(objects.into_iter());
        history
    }

    /// The same with some of its objects alone.
    pub(crate) fn retaining(&self, predicate: impl Fn(&ArchiveObject) -> bool) -> Self {
        Self {
            ranges: self.build_ranges(self.objects().filter(|object| predicate(object))),
            limits: self.limits.clone(),
            ..*self
        }
    }

    fn build_ranges(
        &self,
        in_order: impl Iterator<Item = &'a ArchiveObject>,
    ) -> Vec<ContiguousRange<'a>> {
        let mut ranges: Vec<ContiguousRange<'a>> = Vec::new();
        for object in in_order {
            let last = self.last_of(object).number;
            match ranges.last_mut() {
                Some(range) if object.after() <= range.last => {
                    range.last = range.last.max(last);
                    range.objects.push(object);
                }
                _ => ranges.push(ContiguousRange {
                    after: object.after(),
                    last,
                    objects: vec![object],
                }),
            }
        }
        ranges
    }

    pub(crate) const fn id(&self) -> HistoryId {
        HistoryId(self.end.last.incarnation)
    }

    pub(crate) fn contains(&self, record: RecordId) -> bool {
        self.limits.get(&record.incarnation).is_some_and(|limit| record.number <= *limit)
    }

    /// Whether both have a run in common, other than the empty beginning of every store.
    pub(crate) fn is_related_to(&self, other: &Self) -> bool {
        self.limits
            .iter()
            .any(|(incarnation, limit)| *limit > 0 && other.limits.contains_key(incarnation))
    }

    /// The last record that it has of an object: a branch may begin within one.
    pub(crate) fn last_of(&self, object: &ArchiveObject) -> RecordId {
        let limit = self.limits.get(&object.last.incarnation).copied().unwrap_or_default();
        RecordId { number: object.last.number.min(limit), ..object.last }
    }

    pub(crate) fn objects(&self) -> impl DoubleEndedIterator<Item = &'a ArchiveObject> {
        self.ranges.iter().flat_map(|range| range.objects.iter().copied())
    }

    /// Oldest first.
    pub(crate) fn snapshots(&self) -> impl DoubleEndedIterator<Item = &'a ArchiveObject> {
        self.objects().filter(|object| object.is_snapshot())
    }

    /// The stretch with this record.
    pub(crate) fn range_of(&self, record: u64) -> Option<&ContiguousRange<'a>> {
        self.ranges.iter().find(|range| (range.after..=range.last).contains(&record))
    }

    /// The snapshots from which the log leads to a record, oldest first.
    pub(crate) fn bases_of(
        &self,
        record: u64,
    ) -> impl DoubleEndedIterator<Item = &'a ArchiveObject> {
        let objects =
            self.range_of(record).into_iter().flat_map(|range| range.objects.iter().copied());
        objects.filter(move |object| object.is_snapshot() && object.last.number <= record)
    }

    /// The records that are missing after the oldest snapshot, each range with whether it is marked as given up.
    pub(crate) fn holes(&self) -> Vec<(RangeInclusive<u64>, bool)> {
        let oldest = self.snapshots().next().map_or(u64::MAX, |oldest| oldest.last.number);
        let pairs = self
            .ranges
            .iter()
            .zip(self.ranges.iter().skip(1))
            .filter(|(earlier, _)| earlier.last >= oldest);
        let covers = |object: &ArchiveObject, after: u64, last: u64| matches!(object.kind, ObjectKind::Gap { before } if before.number <= after && last <= object.last.number);
        let is_marked = |after, last| self.objects().any(|object| covers(object, after, last));
        pairs
            .map(|(earlier, later)| {
                (earlier.last + 1..=later.after, is_marked(earlier.last, later.after))
            })
            .collect()
    }

    /// A sentence for each hole that no marker accounts for.
    pub(crate) fn losses(&self) -> impl Iterator<Item = String> + use<> {
        let unmarked = self.holes().into_iter().filter(|(_, is_marked)| !is_marked);
        unmarked.map(|(records, _)| {
            format!("records {} to {} are missing from the log", records.start(), records.end())
        })
    }

    /// When the first object was written that the other history does not have, by the clock of the storage.
    pub(crate) fn diverged_at(&self, other: &Self) -> Timestamp {
        let own = self.objects().filter(|object| !other.contains(self.last_of(object)));
        own.map(|object| object.written).min().unwrap_or(self.written)
    }

    /// Whether both were written side by side, and neither has been quiet for a day since.
    pub(crate) fn is_concurrent_with(&self, other: &Self) -> bool {
        let (earlier, later) =
            if self.written <= other.written { (self, other) } else { (other, self) };
        earlier.written > later.diverged_at(earlier) && earlier.written > minus(later.written, DAY)
    }

    /// Whether it is in doubt that this history has replaced one that was written before it.
    pub(crate) fn conflicts_with(&self, older: &Self) -> bool {
        // A copy of an archive has new dates in any order, so the store's own times have to agree with them.
        self.is_concurrent_with(older) || older.time > self.time || self.resumed_after(older)
    }

    /// Whether the other is a store that was restored from this one and served in its place, as when a lost machine boots again.
    fn resumed_after(&self, other: &Self) -> bool {
        let is_restored = other.end.store != self.end.store
            && other.objects().any(|object| object.store == self.end.store);
        let (started, ended) = (other.diverged_at(self), other.written);
        is_restored
            && !self.objects().any(|object| started < object.written && object.written < ended)
    }
}

pub(crate) fn minus(time: Timestamp, duration: Duration) -> Timestamp {
    Timestamp::from_micros(
        time.as_micros().saturating_sub(i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)),
    )
}
