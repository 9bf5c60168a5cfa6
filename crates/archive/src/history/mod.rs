//! Reconstructs the histories of an archive from the names of its objects, without any I/O.
//!
//! Each incarnation of a [history](crate#concepts) continues from a record of the previous one.
//!
//! For example, incarnation A writes the records 1 to 100. If B continues from record 100 after a
//! restart, there is one history. If B continues from record 80 and writes up to record 120, there
//! are two, whose `last_records` are `{A: 100}` and `{A: 80, B: 120}`. This happens when a store is
//! cloned, rolled back, or restored to an earlier point in time.

mod conflicts;
mod holes;
mod incarnations;

use std::{collections::BTreeMap, fmt, str::FromStr};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

pub(crate) use self::holes::Hole;
use self::incarnations::{Incarnation, IncarnationTree};
use crate::object::ArchiveObject;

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

/// Returns all histories, starting with the most recently written one.
pub(crate) fn histories(objects: &[ArchiveObject]) -> Vec<ArchivedHistory<'_>> {
    let tree = IncarnationTree::new(objects);
    let mut histories: Vec<_> =
        tree.leaves().map(|leaf| ArchivedHistory::ending_with(leaf, &tree)).collect();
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

impl<'a> ArchivedHistory<'a> {
    /// Builds the history that leads from a root of the tree to the last record of `leaf`.
    fn ending_with(leaf: &Incarnation<'a>, tree: &IncarnationTree<'a>) -> Self {
        let snapshot_times = leaf.objects.iter().filter_map(|object| object.taken());
        let mut history = Self {
            end: leaf.end,
            written: leaf.objects.iter().map(|object| object.written).max().unwrap_or_default(),
            last_activity: snapshot_times.fold(leaf.end.position.stamp, Timestamp::max),
            ranges: Vec::new(),
            last_records: tree.path_to_root(leaf).map(|id| (id.incarnation, id.number)).collect(),
        };

        let mut objects = Vec::new();
        for incarnation in history.last_records.keys().filter_map(|id| tree.get(*id)) {
            for &object in &incarnation.objects {
                let is_after_branch_point = object.first() > history.last_record_in(object).number;
                if !is_after_branch_point {
                    objects.push(object);
                }
            }
        }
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

    /// Returns the contiguous range that contains a record. That includes the record `after`,
    /// because a range that begins with a snapshot has the snapshot's last record there.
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
}
