//! Formats and parses the names of scheduled backups, such as `kvstore-20261222T044546Z-0a35aadf`. A
//! name consists of the start time in UTC and the first digits of the store's identity.

use jiff::{civil::DateTime, tz::Offset};
use kvstore_types::Timestamp;

/// The extension of a backup that is being written or removed.
pub(super) const PARTIAL: &str = "partial";
/// A backup that has been published under its final name has no extension.
pub(super) const PUBLISHED: &str = "";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// The number of digits of the store's identity in a backup name.
const STORE_DIGITS: usize = 8;

/// Returns the name for a backup, or `None` if `started_at` is not a valid date.
pub(super) fn format(identity: &str, started_at: Timestamp) -> Option<String> {
    let time = jiff::Timestamp::from_second(started_at.whole_seconds()).ok()?;
    let time = Offset::UTC.to_datetime(time).strftime(TIME_FORMAT);
    Some(format!("kvstore-{time}-{}", store_digits(identity)))
}

/// Returns the start time in the name of one of this store's backups, or `None` for any other name.
pub(super) fn parse(identity: &str, name: &str) -> Option<Timestamp> {
    let time_and_store = name.strip_prefix("kvstore-")?;
    let time = time_and_store.strip_suffix(store_digits(identity))?.strip_suffix('-')?;

    let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
    let time = Offset::UTC.to_timestamp(time).ok()?;
    Some(Timestamp::from_micros(time.as_microsecond()))
}

/// Returns whether `name` is the name of a backup, but not of one of the store with `identity`.
pub(super) fn is_of_other_store(identity: &str, name: &str) -> bool {
    let Some((_, name_identity)) = name.rsplit_once('-') else { return false };
    if name_identity.starts_with(store_digits(identity)) {
        return false;
    }

    // Parse the name as the store that it refers to would.
    parse(name_identity, name.trim_end_matches(".partial")).is_some()
}

/// Returns the digits that identify the store in a name. A shorter identity is used whole.
fn store_digits(identity: &str) -> &str {
    identity.get(..STORE_DIGITS).unwrap_or(identity)
}
