//! Arithmetic on clock differences, which are signed numbers of microseconds.

use kvstore_types::{Timestamp, limits::CLOCK_DOUBT_SECONDS};

pub(super) const MICROS_PER_SECOND: i64 = 1_000_000;
/// A larger difference between two clocks is a jump instead of drift.
pub(super) const JUMP_THRESHOLD_MICROS: i64 = CLOCK_DOUBT_SECONDS as i64 * MICROS_PER_SECOND;

/// Returns whether `time` is later than `other` by more than drift can explain.
pub(super) const fn is_far_ahead(time: Timestamp, other: Timestamp) -> bool {
    micros_between(other, time) > JUMP_THRESHOLD_MICROS
}

pub(super) const fn micros_between(from: Timestamp, to: Timestamp) -> i64 {
    to.as_micros().saturating_sub(from.as_micros())
}

pub(super) const fn add_micros(time: Timestamp, micros: i64) -> Timestamp {
    Timestamp::from_micros(time.as_micros().saturating_add(micros))
}
