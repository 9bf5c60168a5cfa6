//! Arithmetic with timestamps and durations.

use std::time::Duration;

use kvstore_types::Timestamp;

/// Returns whether `now` is at least `duration` after `since`.
pub(crate) fn has_elapsed(duration: Duration, since: Timestamp, now: Timestamp) -> bool {
    minus(now, duration) >= since
}

/// Returns the time that is `duration` before `time`. The subtraction saturates.
pub(crate) fn minus(time: Timestamp, duration: Duration) -> Timestamp {
    let micros = i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
    Timestamp::from_micros(time.as_micros().saturating_sub(micros))
}
