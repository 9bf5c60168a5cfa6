//! Determines whether a row is visible to a reader. A recently expired row needs special care,
//! because a writer that read the time earlier may still treat it as live.

use crate::database::{limits::TOMBSTONE_SECONDS, rows::StoredRow, store_clock::ClockReading};

/// The visibility of a row to a reader.
pub(crate) enum RowVisibility {
    /// The row is a live entry.
    Live,
    /// The key is missing, and no writer can treat it as live.
    Missing,
    /// The entry expired so recently that a writer may still treat it as live.
    JustExpired,
}

pub(crate) fn visibility_of(stored: &StoredRow, now: ClockReading) -> RowVisibility {
    if stored.is_tombstone {
        return RowVisibility::Missing;
    }
    let Some(expires_at) = stored.header.expires_at else { return RowVisibility::Live };
    if now.at < expires_at {
        return RowVisibility::Live;
    }

    // Once the saved time has reached the expiry time, setting the clock back cannot revive the
    // entry (`store_clock.rs`).
    let is_expiry_saved = expires_at <= now.saved;
    // No transaction lasts as long as `TOMBSTONE_SECONDS`.
    let have_writers_finished = expires_at.plus_seconds(TOMBSTONE_SECONDS) <= now.at;
    if is_expiry_saved && have_writers_finished {
        RowVisibility::Missing
    } else {
        RowVisibility::JustExpired
    }
}
