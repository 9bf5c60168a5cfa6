//! The ranges of a history within which every point in time can be restored, and how they are
//! displayed.

use std::fmt;

use kvstore_storage::Position;
use kvstore_types::Timestamp;

use crate::history::{ArchivedHistory, HistoryId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorableRange {
    pub history: HistoryId,
    pub from: Position,
    pub to: Position,
}

impl fmt::Display for RestorableRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { history, from, to } = self;
        let begin = format_time(from.stamp);
        let end = format_time(to.stamp);
        write!(
            f,
            "history {history} from {begin} (revision {}) to {end} (revision {})",
            from.revision, to.revision
        )
    }
}

/// Returns the restorable ranges of a history, oldest first, based only on the names of its
/// objects.
pub(crate) fn restorable_ranges(history: &ArchivedHistory<'_>) -> Vec<RestorableRange> {
    let restorable_ranges = history.ranges.iter().filter_map(|range| {
        let oldest_snapshot = history.base_snapshots_for(range.last).next()?;

        // If the history branches off in the middle of an object, the position in that object's
        // name belongs to another history.
        let contained = range.objects.iter().filter(|object| history.contains(object.last));
        let last_object = contained.max_by_key(|object| object.last.number)?;

        Some(RestorableRange {
            history: history.id(),
            from: oldest_snapshot.position,
            to: last_object.position,
        })
    });
    restorable_ranges.collect()
}

/// Formats a timestamp as RFC 3339 with microseconds, like the `updated_at` field in the REST API.
#[must_use]
pub fn format_time(time: Timestamp) -> String {
    jiff::Timestamp::from_microsecond(time.as_micros())
        .map_or_else(|_| format!("{} µs", time.as_micros()), |time| format!("{time:.6}"))
}
