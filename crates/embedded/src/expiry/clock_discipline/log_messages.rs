//! The log messages about large corrections of the store clock, which decides when entries expire.

use super::micros::MICROS_PER_SECOND;

pub(super) fn log_follow(micros: i64) {
    tracing::warn!(
        seconds = micros / MICROS_PER_SECOND,
        "the store clock followed a forward jump of the system clock, which shortens all earlier \
         TTLs. Entries that expired in the jump are hidden, and will be deleted in an hour unless \
         the clock is set back"
    );
}

pub(super) fn log_clock_behind(micros: i64) {
    tracing::warn!(
        seconds = micros / MICROS_PER_SECOND,
        "the system clock is behind the last write, so the store clock resumes from that write and \
         runs at half speed until the two agree. Check the system clock"
    );
}

pub(super) fn log_long_downtime(micros: i64) {
    tracing::info!(
        seconds = micros / MICROS_PER_SECOND,
        "according to the system clock, a long time has passed since the last write. Entries that \
         expired since then are hidden and will be deleted in an hour"
    );
}

pub(super) fn log_rewind(micros: i64) {
    tracing::error!(
        seconds = micros / MICROS_PER_SECOND,
        "the system clock was ahead and has been corrected, so the store clock moved back too. \
         Entries that appeared expired are visible again. TTLs set while the clock was wrong are \
         extended by the size of the error"
    );
}
