//! Determines whether a row is visible to a reader. A recently expired row needs special care,
//! because a writer that read the time earlier may still treat it as live.

use super::{limits::TOMBSTONE_SECONDS, rows::StoredRow, time::ClockReading};

/// The visibility of a row to a reader.
pub(super) enum Visibility {
    /// The row is a live entry.
    Live,
    /// The key is missing, and no writer can treat it as live.
    Missing,
    /// The entry expired so recently that a writer may still treat it as live.
    JustExpired,
}

pub(super) fn visibility_of(stored: &StoredRow, now: ClockReading) -> Visibility {
    match stored.header.expires_at {
        _ if stored.is_tombstone => Visibility::Missing,
        Some(at) if at <= now.saved && at.plus_seconds(TOMBSTONE_SECONDS) <= now.at => {
            Visibility::Missing
        }
        Some(at) if at <= now.at => Visibility::JustExpired,
        _ => Visibility::Live,
    }
}
