//! Finds the records that are missing from a history.
//!
//! A history consists of contiguous ranges of records, with a *hole* between two ranges. A hole is
//! a gap if a gap marker covers it, and a *loss* otherwise.

use std::ops::RangeInclusive;

use super::ArchivedHistory;
use crate::object::ObjectKind;

/// A range of records that is missing from a history.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub(crate) records: RangeInclusive<u64>,
    /// Whether a gap marker covers the records. A hole with a marker is a gap, and a hole without
    /// one means that objects were lost.
    pub(crate) is_marked: bool,
}

impl ArchivedHistory<'_> {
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
}
