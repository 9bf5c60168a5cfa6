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
    object::{Kind, Object},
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
    pub(crate) end: &'a Object,
    /// When its last run was last written, by the clock of the storage.
    pub(crate) written: Timestamp,
    /// The same by the clock of the store.
    pub(crate) time: Timestamp,
    /// In their order. Records are missing between each two.
    pub(crate) stretches: Vec<Stretch<'a>>,
    /// Its runs, each with the last record that it has of them.
    limits: BTreeMap<u64, u64>,
}

/// Objects that have all records from one to another.
#[derive(Debug)]
pub(crate) struct Stretch<'a> {
    /// It has the records after this one.
    pub(crate) after: u64,
    pub(crate) last: u64,
    /// In the order of their first records. They may overlap.
    pub(crate) objects: Vec<&'a Object>,
}

/// The objects of one run.
struct Run<'a> {
    objects: Vec<&'a Object>,
    /// The one that reaches furthest.
    end: &'a Object,
}

/// All histories, the one that was written last first.
pub(crate) fn histories(objects: &[Object]) -> Vec<History<'_>> {
    let mut runs: BTreeMap<u64, Run<'_>> = BTreeMap::new();
    for object in objects {
        let run = runs.entry(object.last.run).or_insert(Run { objects: Vec::new(), end: object });
        run.objects.push(object);
        if object.last.number > run.end.last.number {
            run.end = object;
        }
    }
    let parents: BTreeMap<u64, RecordId> =
        runs.iter().filter_map(|(id, run)| Some((*id, run.parent(&runs)?))).collect();
    let reaches_end = |parent: &&RecordId| {
        runs.get(&parent.run).is_some_and(|run| parent.number >= run.end.last.number)
    };
    let continued: HashSet<u64> =
        parents.values().filter(reaches_end).map(|parent| parent.run).collect();
    let ends = runs.iter().filter(|(id, _)| !continued.contains(id));
    let mut histories: Vec<_> =
        ends.map(|(_, run)| History::ending_with(run, &runs, &parents)).collect();
    histories.sort_by_key(|history| std::cmp::Reverse((history.written, history.time)));
    histories
}

impl Run<'_> {
    /// The record that it goes on from, if the archive has that run.
    fn parent(&self, runs: &BTreeMap<u64, Self>) -> Option<RecordId> {
        let links = self.objects.iter().filter_map(|object| Some((*object, object.before()?)));
        let links = links.filter(|(_, before)| {
            before.run != self.end.last.run && runs.contains_key(&before.run)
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
                    let ends = runs.values().map(|run| run.end);
                    let earlier = ends.filter(|end| {
                        end.store == self.end.store
                            && end.last.number < first.after()
                            && end.written <= written
                    });
                    (*first, earlier.map(|end| end.last).max_by_key(|last| last.number)?)
                }
            };
        // Data that is older than that record was set back. Taken as its successor, it would hide the moments in between.
        let is_set_back = runs
            .get(&guess.run)?
            .last_write_until(guess.number)
            .is_some_and(|time| object.lowest().stamp < time);
        (!is_set_back).then_some(guess)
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
        last: &Run<'a>,
        runs: &BTreeMap<u64, Run<'a>>,
        parents: &BTreeMap<u64, RecordId>,
    ) -> Self {
        let ancestors = std::iter::successors(Some(last.end.last), |id| {
            parents.get(&id.run).copied().filter(|parent| parent.number < id.number)
        });
        let taken = last.objects.iter().filter_map(|object| object.taken());
        let mut history = Self {
            end: last.end,
            written: last.objects.iter().map(|object| object.written).max().unwrap_or_default(),
            time: taken.fold(last.end.position.stamp, Timestamp::max),
            stretches: Vec::new(),
            limits: ancestors.map(|id| (id.run, id.number)).collect(),
        };
        let of_runs = history
            .limits
            .keys()
            .filter_map(|run| runs.get(run))
            .flat_map(|run| run.objects.iter().copied());
        let mut objects: Vec<_> =
            of_runs.filter(|object| history.last_of(object).number >= object.first()).collect();
        objects.sort_by_key(|object| (object.after(), object.last.number, object.taken()));
        history.stretches = history.stretches_of(objects.into_iter());
        history
    }

    /// The same with some of its objects alone.
    pub(crate) fn retaining(&self, keeps: impl Fn(&Object) -> bool) -> Self {
        Self {
            stretches: self.stretches_of(self.objects().filter(|object| keeps(object))),
            limits: self.limits.clone(),
            ..*self
        }
    }

    fn stretches_of(&self, in_order: impl Iterator<Item = &'a Object>) -> Vec<Stretch<'a>> {
        let mut stretches: Vec<Stretch<'a>> = Vec::new();
        for object in in_order {
            let last = self.last_of(object).number;
            match stretches.last_mut() {
                Some(stretch) if object.after() <= stretch.last => {
                    stretch.last = stretch.last.max(last);
                    stretch.objects.push(object);
                }
                _ => stretches.push(Stretch { after: object.after(), last, objects: vec![object] }),
            }
        }
        stretches
    }

    pub(crate) const fn id(&self) -> HistoryId {
        HistoryId(self.end.last.run)
    }

    pub(crate) fn contains(&self, record: RecordId) -> bool {
        self.limits.get(&record.run).is_some_and(|limit| record.number <= *limit)
    }

    /// Whether both have a run in common, other than the empty beginning of every store.
    pub(crate) fn is_related_to(&self, other: &Self) -> bool {
        self.limits.iter().any(|(run, limit)| *limit > 0 && other.limits.contains_key(run))
    }

    /// The last record that it has of an object: a branch may begin within one.
    pub(crate) fn last_of(&self, object: &Object) -> RecordId {
        let limit = self.limits.get(&object.last.run).copied().unwrap_or_default();
        RecordId { number: object.last.number.min(limit), ..object.last }
    }

    pub(crate) fn objects(&self) -> impl DoubleEndedIterator<Item = &'a Object> {
        self.stretches.iter().flat_map(|stretch| stretch.objects.iter().copied())
    }

    /// Oldest first.
    pub(crate) fn snapshots(&self) -> impl DoubleEndedIterator<Item = &'a Object> {
        self.objects().filter(|object| object.is_snapshot())
    }

    /// The stretch with this record.
    pub(crate) fn stretch_of(&self, record: u64) -> Option<&Stretch<'a>> {
        self.stretches.iter().find(|stretch| (stretch.after..=stretch.last).contains(&record))
    }

    /// The snapshots from which the log leads to a record, oldest first.
    pub(crate) fn bases_of(&self, record: u64) -> impl DoubleEndedIterator<Item = &'a Object> {
        let objects =
            self.stretch_of(record).into_iter().flat_map(|stretch| stretch.objects.iter().copied());
        objects.filter(move |object| object.is_snapshot() && object.last.number <= record)
    }

    /// The records that are missing after the oldest snapshot, each range with whether it is marked as given up.
    pub(crate) fn holes(&self) -> Vec<(RangeInclusive<u64>, bool)> {
        let oldest = self.snapshots().next().map_or(u64::MAX, |oldest| oldest.last.number);
        let pairs = self
            .stretches
            .iter()
            .zip(self.stretches.iter().skip(1))
            .filter(|(earlier, _)| earlier.last >= oldest);
        let marks = |object: &Object, after: u64, last: u64| matches!(object.kind, Kind::Gap { before } if before.number <= after && last <= object.last.number);
        let is_marked = |after, last| self.objects().any(|object| marks(object, after, last));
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
    pub(crate) fn parted_from(&self, other: &Self) -> Timestamp {
        let own = self.objects().filter(|object| !other.contains(self.last_of(object)));
        own.map(|object| object.written).min().unwrap_or(self.written)
    }

    /// Whether both were written side by side, and neither has been quiet for a day since.
    pub(crate) fn is_beside(&self, other: &Self) -> bool {
        let (earlier, later) =
            if self.written <= other.written { (self, other) } else { (other, self) };
        earlier.written > later.parted_from(earlier) && earlier.written > minus(later.written, DAY)
    }

    /// Whether it is in doubt that this history has replaced one that was written before it.
    pub(crate) fn is_rival_of(&self, older: &Self) -> bool {
        // A copy of an archive has new dates in any order, so the store's own times have to agree with them.
        self.is_beside(older) || older.time > self.time || self.has_come_back_after(older)
    }

    /// Whether the other is a store that was restored from this one and served in its place, as when a lost machine boots again.
    fn has_come_back_after(&self, other: &Self) -> bool {
        let is_restored = other.end.store != self.end.store
            && other.objects().any(|object| object.store == self.end.store);
        let (began, ended) = (other.parted_from(self), other.written);
        is_restored
            && !self.objects().any(|object| began < object.written && object.written < ended)
    }
}

pub(crate) fn minus(time: Timestamp, span: Duration) -> Timestamp {
    Timestamp::from_micros(
        time.as_micros().saturating_sub(i64::try_from(span.as_micros()).unwrap_or(i64::MAX)),
    )
}
