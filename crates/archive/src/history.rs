//! Reconstructs the histories of an archive from the names of its objects, without any I/O. A
//! history is one timeline of revisions.
//!
//! Each incarnation (one run of the log writer) produces a linear sequence of records. The name of
//! its first object identifies the record that it continues from, which links the incarnation to a
//! parent. These links form trees. A history is the path from a root to the last record of an
//! incarnation, provided that no other incarnation continues from that record.
//!
//! For example, suppose that incarnation A writes records 1 to 100. If B continues from record 100
//! after a restart, there is one history. If B continues from record 80, there are two: one ends
//! with A and one with B. This happens when a store is cloned, its volume is rolled back, or it is
//! restored to an earlier point in time.
//!
//! In the second case, if B writes up to record 120, the history of B has the `last_records`
//! `{A: 80, B: 120}`. Those limits decide which records of each object belong to the history.
//!
//! Within a history, the objects form contiguous *ranges* of records, with a *hole* between two
//! ranges. A hole is a *gap* if a gap marker states that the records were never archived, and a
//! *loss* otherwise.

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

/// The ID of a history, which is the ID of its last incarnation.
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
            |_| "a history ID consists of 16 hex digits, as shown by `kvstore archive status`",
        )
    }
}

#[derive(Debug)]
pub(crate) struct ArchivedHistory<'a> {
    /// The object that contains the history's last record.
    pub(crate) end: &'a ArchiveObject,
    /// The time of the last upload by the history's last incarnation, according to the object
    /// store's clock.
    pub(crate) written: Timestamp,
    /// The time of the history's last write or snapshot, according to kvstore's clock.
    pub(crate) last_activity: Timestamp,
    /// The contiguous ranges of records, in order. Records are missing between any two ranges.
    pub(crate) ranges: Vec<ContiguousRange<'a>>,
    /// Maps each incarnation in this history to the number of the last record that the incarnation
    /// contributes to the history.
    last_records: BTreeMap<u64, u64>,
}

/// A group of objects that covers a range of records without gaps.
#[derive(Debug)]
pub(crate) struct ContiguousRange<'a> {
    /// The range starts with the record after this one.
    pub(crate) after: u64,
    pub(crate) last: u64,
    /// The objects, ordered by their first record. They may overlap.
    pub(crate) objects: Vec<&'a ArchiveObject>,
}

/// A range of records that is missing from a history.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub(crate) records: RangeInclusive<u64>,
    /// Whether a gap marker covers the records. A hole with a marker is a gap, and a hole without
    /// one means that objects were lost.
    pub(crate) is_marked: bool,
}

/// The objects of one writer incarnation.
struct WriterIncarnation<'a> {
    objects: Vec<&'a ArchiveObject>,
    /// The object with the highest record number.
    end: &'a ArchiveObject,
}

/// Returns all histories, starting with the most recently written one.
pub(crate) fn histories(objects: &[ArchiveObject]) -> Vec<ArchivedHistory<'_>> {
    let incarnations = group_by_incarnation(objects);
    let parents: BTreeMap<u64, RecordId> = incarnations
        .iter()
        .filter_map(|(id, incarnation)| Some((*id, incarnation.parent(&incarnations)?)))
        .collect();

    // An incarnation ends a history unless another one continues from its last record.
    let mut continued = HashSet::new();
    for parent in parents.values() {
        if let Some(incarnation) = incarnations.get(&parent.incarnation)
            && parent.number >= incarnation.end.last.number
        {
            continued.insert(parent.incarnation);
        }
    }

    let ends = incarnations.iter().filter(|(id, _)| !continued.contains(*id));
    let mut histories: Vec<_> = ends
        .map(|(_, incarnation)| ArchivedHistory::ending_with(incarnation, &incarnations, &parents))
        .collect();
    histories.sort_by_key(|history| std::cmp::Reverse((history.written, history.last_activity)));
    histories
}

/// Returns the most recently written history that contains `record`.
pub(crate) fn history_containing<'h, 'a>(
    histories: &'h [ArchivedHistory<'a>],
    record: RecordId,
) -> Option<&'h ArchivedHistory<'a>> {
    histories.iter().find(|history| history.contains(record))
}

fn group_by_incarnation(objects: &[ArchiveObject]) -> BTreeMap<u64, WriterIncarnation<'_>> {
    let mut incarnations = BTreeMap::new();
    for object in objects {
        let incarnation = incarnations
            .entry(object.last.incarnation)
            .or_insert(WriterIncarnation { objects: Vec::new(), end: object });
        incarnation.objects.push(object);
        if object.last.number > incarnation.end.last.number {
            incarnation.end = object;
        }
    }
    incarnations
}

impl<'a> WriterIncarnation<'a> {
    /// Returns the record that this incarnation continues from. The sources, from the most to the
    /// least reliable, are the name of a log object, the name of a gap marker, and `guess_link`.
    /// Returns `None` if the incarnation is a root, because the archive has no objects of its
    /// parent or because a guessed parent is implausible.
    fn parent(&self, incarnations: &BTreeMap<u64, Self>) -> Option<RecordId> {
        // A link is an object together with its predecessor in another incarnation of the archive.
        let links = self.objects.iter().filter_map(|object| {
            let before = object.before()?;
            let is_link = before.incarnation != self.end.last.incarnation
                && incarnations.contains_key(&before.incarnation);
            is_link.then_some((*object, before))
        });

        // Prefer a log object, which names its exact predecessor. The predecessor in a gap marker
        // may be just a guess.
        let best_link = links.max_by_key(|(object, before)| (object.is_log(), before.number));
        if let Some((object, before)) = best_link
            && object.is_log()
        {
            return Some(before);
        }
        let (object, guess) = best_link.or_else(|| self.guess_link(incarnations))?;

        // Reject the guess if this incarnation starts with older data than the guessed predecessor
        // has, which means that the store was rolled back. For example, the predecessor was last
        // written at 12:00, but this incarnation starts with the data from 10:00. If both formed
        // one history, a restore to 11:00 would select the data from 10:00.
        let is_rolled_back = incarnations
            .get(&guess.incarnation)?
            .last_write_until(guess.number)
            .is_some_and(|time| object.lowest().stamp < time);
        (!is_rolled_back).then_some(guess)
    }

    /// Returns this incarnation's first object and the record that probably precedes it.
    ///
    /// If no object names this incarnation's predecessor, the incarnation's first object may have
    /// been lost. The guess is that this incarnation follows the latest earlier incarnation of the
    /// same store. The records between the two are then reported as missing.
    fn guess_link(
        &self,
        incarnations: &BTreeMap<u64, Self>,
    ) -> Option<(&'a ArchiveObject, RecordId)> {
        let first = *self.objects.iter().min_by_key(|object| object.starts_after())?;
        let first_upload = self.objects.iter().map(|object| object.written).min()?;

        let ends = incarnations.values().map(|incarnation| incarnation.end);
        let earlier = ends.filter(|end| {
            end.store == self.end.store
                && end.last.number < first.starts_after()
                && end.written <= first_upload
        });
        let predecessor = earlier.map(|end| end.last).max_by_key(|last| last.number)?;

        Some((first, predecessor))
    }

    /// Returns the time of the last write in the objects that end at or before this record.
    fn last_write_until(&self, record: u64) -> Option<Timestamp> {
        let with_writes = self
            .objects
            .iter()
            .filter(|object| object.last.number <= record && object.position.revision.0 > 0);
        with_writes.max_by_key(|object| object.last.number).map(|object| object.position.stamp)
    }
}

impl<'a> ArchivedHistory<'a> {
    /// Builds the history that leads from a root to the last record of the incarnation `last`.
    fn ending_with(
        last: &WriterIncarnation<'a>,
        incarnations: &BTreeMap<u64, WriterIncarnation<'a>>,
        parents: &BTreeMap<u64, RecordId>,
    ) -> Self {
        // Record numbers must decrease along the path, so that a cycle of links cannot loop
        // forever.
        let ancestors = std::iter::successors(Some(last.end.last), |child| {
            parents.get(&child.incarnation).copied().filter(|parent| parent.number < child.number)
        });
        let snapshot_times = last.objects.iter().filter_map(|object| object.taken());
        let mut history = Self {
            end: last.end,
            written: last.objects.iter().map(|object| object.written).max().unwrap_or_default(),
            last_activity: snapshot_times.fold(last.end.position.stamp, Timestamp::max),
            ranges: Vec::new(),
            last_records: ancestors.map(|id| (id.incarnation, id.number)).collect(),
        };

        let candidates = history
            .last_records
            .keys()
            .filter_map(|incarnation| incarnations.get(incarnation))
            .flat_map(|incarnation| incarnation.objects.iter().copied());
        // Leave out the objects that an ancestor wrote after this history had branched off it.
        let mut objects: Vec<_> = candidates
            .filter(|object| history.last_record_in(object).number >= object.first())
            .collect();
        objects.sort_by_key(|object| (object.starts_after(), object.last.number, object.taken()));

        history.ranges = history.build_ranges(objects.into_iter());
        history
    }

    /// Returns a view of this history with only the objects that match a predicate.
    pub(crate) fn filtered(&self, predicate: impl Fn(&ArchiveObject) -> bool) -> Self {
        Self {
            ranges: self.build_ranges(self.objects().filter(|object| predicate(object))),
            last_records: self.last_records.clone(),
            ..*self
        }
    }

    fn build_ranges(
        &self,
        in_order: impl Iterator<Item = &'a ArchiveObject>,
    ) -> Vec<ContiguousRange<'a>> {
        let mut ranges: Vec<ContiguousRange<'a>> = Vec::new();
        for object in in_order {
            let last = self.last_record_in(object).number;
            match ranges.last_mut() {
                Some(range) if object.starts_after() <= range.last => {
                    range.last = range.last.max(last);
                    range.objects.push(object);
                }
                _ => ranges.push(ContiguousRange {
                    after: object.starts_after(),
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
        self.last_records.get(&record.incarnation).is_some_and(|limit| record.number <= *limit)
    }

    /// Returns whether the histories share an incarnation. The empty initial state, which every
    /// store has, does not count.
    pub(crate) fn is_related_to(&self, other: &Self) -> bool {
        self.last_records
            .iter()
            .any(|(incarnation, limit)| *limit > 0 && other.last_records.contains_key(incarnation))
    }

    /// Returns the last of an object's records that belongs to this history. A history can branch
    /// off in the middle of an object. The number is 0 if the object's incarnation is not part of
    /// this history.
    pub(crate) fn last_record_in(&self, object: &ArchiveObject) -> RecordId {
        let limit = self.last_records.get(&object.last.incarnation).copied().unwrap_or_default();
        RecordId { number: object.last.number.min(limit), ..object.last }
    }

    pub(crate) fn objects(&self) -> impl DoubleEndedIterator<Item = &'a ArchiveObject> {
        self.ranges.iter().flat_map(|range| range.objects.iter().copied())
    }

    /// Returns the snapshots, oldest first.
    pub(crate) fn snapshots(&self) -> impl DoubleEndedIterator<Item = &'a ArchiveObject> {
        self.objects().filter(|object| object.is_snapshot())
    }

    /// Returns the contiguous range that contains a record.
    pub(crate) fn range_of(&self, record: u64) -> Option<&ContiguousRange<'a>> {
        self.ranges.iter().find(|range| (range.after..=range.last).contains(&record))
    }

    /// Returns the snapshots from which the log can be replayed up to a record, oldest first.
    pub(crate) fn base_snapshots_for(
        &self,
        record: u64,
    ) -> impl DoubleEndedIterator<Item = &'a ArchiveObject> {
        let objects =
            self.range_of(record).into_iter().flat_map(|range| range.objects.iter().copied());
        objects.filter(move |object| object.is_snapshot() && object.last.number <= record)
    }

    /// Returns the holes after the oldest snapshot.
    pub(crate) fn holes(&self) -> Vec<Hole> {
        let Some(oldest_snapshot) = self.snapshots().next() else { return Vec::new() };
        let neighbors = self.ranges.iter().zip(self.ranges.iter().skip(1));

        neighbors
            .filter(|(earlier, _)| earlier.last >= oldest_snapshot.last.number)
            .map(|(earlier, later)| Hole {
                records: earlier.last + 1..=later.after,
                is_marked: self.has_gap_marker(earlier.last, later.after),
            })
            .collect()
    }

    /// Returns whether one gap marker covers all records after `after` and up to `last`.
    fn has_gap_marker(&self, after: u64, last: u64) -> bool {
        self.objects().any(|object| match object.kind {
            ObjectKind::Gap { before } => before.number <= after && last <= object.last.number,
            ObjectKind::Log { .. } | ObjectKind::Snapshot { .. } => false,
        })
    }

    /// Describes each range of missing records that has no gap marker.
    pub(crate) fn losses(&self) -> impl Iterator<Item = String> + use<> {
        let unmarked = self.holes().into_iter().filter(|hole| !hole.is_marked);
        unmarked.map(|Hole { records, .. }| {
            format!("records {} to {} are missing from the log", records.start(), records.end())
        })
    }

    /// Returns when this history diverged from `other`, according to the object store's clock. This
    /// is the earliest upload time among the objects that belong to this history but not to
    /// `other`.
    pub(crate) fn diverged_at(&self, other: &Self) -> Timestamp {
        let exclusive =
            self.objects().filter(|object| !other.contains(self.last_record_in(object)));
        exclusive.map(|object| object.written).min().unwrap_or(self.written)
    }

    /// Returns whether the histories were written concurrently, and their last uploads are less
    /// than a day apart.
    pub(crate) fn is_concurrent_with(&self, other: &Self) -> bool {
        let (earlier, later) =
            if self.written <= other.written { (self, other) } else { (other, self) };

        let have_overlapped = earlier.written > later.diverged_at(earlier);
        let are_within_a_day = earlier.written > minus(later.written, DAY);
        have_overlapped && are_within_a_day
    }

    /// Returns whether it is unclear which of the two histories is the current one. The last upload
    /// to `older` must not be later than the last upload to `self`.
    pub(crate) fn conflicts_with(&self, older: &Self) -> bool {
        // Copying an archive assigns new upload times in arbitrary order. `self` therefore only
        // counts as newer if kvstore's clock agrees with the upload times.
        self.is_concurrent_with(older)
            || older.last_activity > self.last_activity
            || self.resumed_after(older)
    }

    /// Detects this sequence: the server of this history stopped uploading, a store that was
    /// restored from it wrote `other`, and then the original server resumed uploading. This happens
    /// if a machine that was believed lost boots again.
    fn resumed_after(&self, other: &Self) -> bool {
        let is_other_restored_from_self = other.end.store != self.end.store
            && other.objects().any(|object| object.store == self.end.store);
        if !is_other_restored_from_self {
            return false;
        }

        let other_started = other.diverged_at(self);
        let other_ended = other.written;
        let has_uploaded_meanwhile = self
            .objects()
            .any(|object| other_started < object.written && object.written < other_ended);
        !has_uploaded_meanwhile
    }
}

/// Returns whether `now` is at least `duration` after `since`.
pub(crate) fn has_elapsed(duration: Duration, since: Timestamp, now: Timestamp) -> bool {
    minus(now, duration) >= since
}

/// Returns the time that is `duration` before `time`. The subtraction saturates.
pub(crate) fn minus(time: Timestamp, duration: Duration) -> Timestamp {
    let micros = i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
    Timestamp::from_micros(time.as_micros().saturating_sub(micros))
}
