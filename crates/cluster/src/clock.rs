//! Defines `ClusterClock`, which determines when keys expire in a cluster. Each node advances it
//! with its monotonic clock and corrects it every time it has polled the other members.
//!
//! The cluster clock follows the median of the voters' system clocks. It is corrected only if a
//! majority of those clocks is ahead of it, or if a majority is behind it, so one wrong system
//! clock has no effect. If the cluster clock is behind and a majority agrees on the time, the
//! cluster clock jumps forward. Otherwise it runs 50% faster or slower until it converges, and it
//! never runs backwards. A node also advances its cluster clock to at least the leader's cluster
//! clock and the timestamp of the last applied entry.
//!
//! After a full outage, the first nodes to start may disagree on the time. The clock then starts
//! from the earlier time. It may jump forward once a majority agrees, which shortens any TTLs that
//! were set before the jump.

#[cfg(test)]
mod tests;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{Clock, limits::CLOCK_TOLERANCE_MICROS};
use kvstore_types::Timestamp;
use parking_lot::Mutex;

pub(crate) struct ClusterClock {
    /// The local clock. Corrections are applied to its monotonic time.
    pub(crate) local_clock: Arc<dyn Clock>,
    state: Mutex<ClusterClockState>,
}

#[derive(Default)]
struct ClusterClockState {
    /// `None` until the first correction. Until then, the clock reflects only this machine's time.
    corrected_at: Option<Instant>,
    /// The latest time that `now` has returned. It keeps the cluster time from running backwards.
    latest: Timestamp,
    problem: Option<String>,
}

/// The clock readings that are available to a node, in microseconds since the epoch.
pub(crate) struct ClockReadings {
    /// The earliest and the latest possible value of the system clock of each voter that responds.
    /// The two values differ by the round-trip time of the poll.
    pub(crate) voters: Vec<(i64, i64)>,
    pub(crate) majority: usize,
    /// The leader's cluster clock, if another node is the leader.
    pub(crate) leader: Option<i64>,
    /// The timestamp of the last applied entry.
    pub(crate) stamp: i64,
}

pub(crate) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

impl ClusterClock {
    pub(crate) fn new(local_clock: Arc<dyn Clock>) -> Self {
        Self { local_clock, state: Mutex::default() }
    }

    /// Returns the cluster time, or `None` until this node has heard from a leader or a majority.
    pub(crate) fn now(&self) -> Option<Timestamp> {
        let mut state = self.state.lock();
        // The clock has no cluster time before its first correction.
        state.corrected_at?;

        state.latest = state.latest.max(self.local_clock.now());
        Some(state.latest)
    }

    /// Returns how far the cluster time is ahead of this machine's system clock.
    pub(crate) fn ahead_micros(&self) -> i64 {
        self.now().map_or(0, |now| now.as_micros() - self.local_clock.wall().as_micros())
    }

    /// Describes the problem with this machine's system clock, if there is one.
    pub(crate) fn problem(&self) -> Option<String> {
        self.state.lock().problem.clone()
    }

    /// Corrects the cluster clock with `readings`, which were taken at the time `at`.
    pub(crate) fn correct(&self, readings: &ClockReadings, at: Instant) {
        let mut state = self.state.lock();
        let wall = self.local_clock.wall().as_micros();
        let now = self.local_clock.now().as_micros();
        let elapsed = state.corrected_at.map(|last| at.saturating_duration_since(last));
        let Some(time) = readings.corrected(now, elapsed) else { return };

        let adjustment = time - now;
        self.local_clock.correct(adjustment);
        let is_first_correction = state.corrected_at.is_none();
        if !is_first_correction && adjustment > CLOCK_TOLERANCE_MICROS {
            tracing::warn!(
                seconds = adjustment / 1_000_000,
                "the cluster's time jumped forward with a majority of the system clocks, which \
                 shortens all earlier TTLs"
            );
        }
        state.corrected_at = Some(at);
        metrics::gauge!("kvstore_clock_ahead_seconds").set((time - wall) as f64 / 1e6);

        let problem = readings.system_clock_problem(wall, time);
        if problem.is_some() && state.problem.is_none() {
            tracing::error!(
                ahead_seconds = (wall - time) / 1_000_000,
                "the clock of this machine differs from the cluster's time"
            );
        }
        state.problem = problem;
    }
}

impl ClockReadings {
    /// Describes the problem with a system clock that reads `wall` at the cluster time `time`, if
    /// there is one.
    fn system_clock_problem(&self, wall: i64, time: i64) -> Option<String> {
        let difference = (wall - time).abs();
        if difference <= CLOCK_TOLERANCE_MICROS {
            return None;
        }

        // A clock that agrees with a majority is not at fault, even while the cluster clock is
        // still converging.
        let agreeing =
            self.voters.iter().filter(|(other, _)| (other - wall).abs() <= CLOCK_TOLERANCE_MICROS);
        if agreeing.count() >= self.majority {
            return None;
        }

        let seconds = difference / 1_000_000;
        Some(format!(
            "the clock of this machine differs by {seconds} seconds from the cluster's time; \
             check its time synchronization"
        ))
    }

    /// Returns the corrected value of a cluster clock that reads `now` and was last corrected
    /// `elapsed` ago. Returns `None` if the clock has never been set and cannot be set yet.
    fn corrected(&self, now: i64, elapsed: Option<Duration>) -> Option<i64> {
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) = self.voters.iter().copied().unzip();
        earliest.sort_unstable();
        latest.sort_unstable();

        // A majority of the clocks shows at least `lower`, and a majority shows at most `upper`. If
        // all voters respond, both are the median. If no majority responds, both are `None`.
        // For example, three voters that read 100, 101 and 500 give 101 for both bounds. If the
        // second voter does not respond, the bounds are 100 and 500, and a cluster clock between
        // them has no majority against it.
        let last_of_majority = self.majority - 1;
        let lower = earliest.iter().nth_back(last_of_majority).copied();
        let upper = latest.get(last_of_majority).copied();

        // The first correction sets the clock, which needs a majority or a leader.
        let Some(elapsed) = elapsed else {
            let start = [lower, self.leader].into_iter().flatten().max()?;
            return Some(start.max(self.stamp));
        };

        // The largest gradual correction, which makes the clock run 50% faster or slower.
        let slew = micros(elapsed.min(Duration::from_secs(1))) / 2;

        // Move forward if the clock is behind the majority, the leader or the last entry.
        let may_jump = has_agreeing_majority(&earliest, self.majority);
        let from_majority = lower.map(|lower| if may_jump { lower } else { lower.min(now + slew) });
        let target = [from_majority, self.leader].into_iter().flatten().fold(self.stamp, i64::max);
        if target > now {
            return Some(target);
        }

        // Otherwise, slow down if the clock is ahead of the majority.
        Some(upper.map_or(now, |upper| upper.clamp(now - slew, now)))
    }
}

/// Returns whether `majority` of the sorted clock readings are within the tolerance of each other.
fn has_agreeing_majority(sorted: &[i64], majority: usize) -> bool {
    sorted.windows(majority).any(|clocks| match clocks {
        [first, .., last] => last - first <= CLOCK_TOLERANCE_MICROS,
        // In a single-node cluster, one clock is a majority.
        _ => true,
    })
}
