//! Determines whether a row is visible to a reader. A recently expired row needs special care,
//! because a writer that read the time earlier may still treat it as live.

use super::{limits::TOMBSTONE_SECONDS, rows::StoredRow, time::ClockReading};

/// The visibility of a row to a reader.
pub(super) enum RowVisibility {
    /// The row is a live entry.
    Live,
    /// The key is missing, and no writer can treat it as live.
    Missing,
    /// The entry expired so recently that a writer may still treat it as live.
    JustExpired,
}

pub(super) fn visibility_of(stored: &StoredRow, now: ClockReading) -> RowVisibility {
    match stored.header.expires_at {
        _ if stored.is_tombstone => RowVisibility::Missing,
        Some(at) if at <= now.saved && at.plus_seconds(TOMBSTONE_SECONDS) <= now.at => {
            RowVisibility::Missing
        }
        Some(at) if at <= now.at => RowVisibility::JustExpired,
        _ => RowVisibility::Live,
    }
}
