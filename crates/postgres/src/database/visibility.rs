//! Whether a row is an entry to a reader. What has just expired needs care: a writer that took its time before may still hold it as live.

use super::{limits::TOMBSTONE_SECONDS, rows::Stored, time::Now};

/// What a row is to a reader.
pub(super) enum Seen {
    /// It is an entry.
    There,
    /// It is absent, and nobody can think otherwise.
    Absent,
    /// It has expired so recently that a writer may not know.
    JustExpired,
}

pub(super) fn seen(stored: &Stored, now: Now) -> Seen {
    match stored.header.expires_at {
        _ if stored.is_tombstone => Seen::Absent,
        Some(at) if at <= now.saved && at.plus_seconds(TOMBSTONE_SECONDS) <= now.at => Seen::Absent,
        Some(at) if at <= now.at => Seen::JustExpired,
        _ => Seen::There,
    }
}
