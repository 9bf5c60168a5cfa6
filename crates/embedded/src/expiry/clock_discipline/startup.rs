//! Decides at which time the store clock starts, by comparing the system clock with the last write.
//!
//! The system clock is in one of four cases:
//!
//! - It is far behind the last write, and the previous run ended during probation. The clock was
//!   wrong, so the store clock moves back, but not before the confirmed time.
//! - It is behind the last write in any other way. The store clock starts at that write.
//! - It is far ahead of the confirmed time. The store clock follows, on probation.
//! - It is near the confirmed time. The store clock follows without probation.
//!
//! `probation.rs` defines probation and the confirmed time.

use kvstore_storage::{Clock, Position, SkippedTime};
use kvstore_types::Timestamp;

use super::{
    log_messages::{log_clock_behind, log_long_downtime, log_rewind},
    micros::{is_far_ahead, micros_between},
    probation::ClockProbation,
};
use crate::expiry::clock_record::ClockRecord;

/// The initial state of the store clock.
pub(super) struct ClockStart {
    pub(super) time: Timestamp,
    pub(super) probation: Option<ClockProbation>,
    /// The latest timestamp that was assigned before the store clock moved back.
    pub(super) latest: Timestamp,
}

/// Sets `clock` to its initial time. `last_write` has the revision and the timestamp (`stamp`) of
/// the last write, and `saved` is the state from the previous run.
pub(super) fn set_initial_time(
    clock: &dyn Clock,
    last_write: Position,
    saved: ClockRecord,
) -> ClockStart {
    let system_time = clock.wall();
    let was_on_probation = saved.confirmed.is_some();
    // Outside probation, the time of the last write is the confirmed time.
    let confirmed = saved.confirmed.unwrap_or(last_write.stamp);

    // If the clock was wrong, so is the timestamp of the last write.
    let was_wrong = was_on_probation && is_far_ahead(last_write.stamp, system_time);
    let earliest_time = if was_wrong { confirmed } else { last_write.stamp };
    let time = system_time.max(earliest_time);
    clock.correct(micros_between(clock.now(), time));

    let mut probation = None;
    let has_writes = last_write.stamp != Timestamp::ZERO;
    if has_writes && is_far_ahead(time, confirmed) {
        let skipped = SkippedTime { after: confirmed, until: time };
        probation = Some(ClockProbation::start(skipped, last_write.revision, was_on_probation));
    }

    if was_wrong {
        log_rewind(micros_between(time, last_write.stamp));
    } else if is_far_ahead(time, system_time) {
        log_clock_behind(micros_between(system_time, time));
    } else if probation.is_some() {
        log_long_downtime(micros_between(confirmed, time));
    }

    let latest = if was_wrong { saved.latest.max(last_write.stamp) } else { saved.latest };
    ClockStart { time, probation, latest }
}
