//! Whether a row is an entry to a reader. What has just expired needs care: a writer that took its time before may still hold it as live.

use super::{limits::TOMBSTONE_SECONDS, rows::StoredRow, time::ClockReading};

/// What a row is to a reader.
pub(super) enum Visibility {
    /// It is an entry.
    Live,
    /// It is absent, and nobody can think otherwise.
    Missing,
    /// It has expired so recently that a writer may not know.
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
