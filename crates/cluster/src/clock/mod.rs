//! Defines `ClusterClock`, which determines when keys expire in a cluster. Each node advances it
//! with its monotonic clock and corrects it every time it has polled the other members.
//!
//! The clock follows the median of the voters' system clocks (`readings.rs`), and never runs
//! backwards.
//!
//! After a full outage, the first nodes to start may disagree on the time. The clock then starts
//! from the earlier time. It may jump forward once a majority agrees, which shortens any TTLs that
//! were set before the jump.

mod readings;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Instant};

use kvstore_storage::{Clock, limits::CLOCK_TOLERANCE_MICROS};
use kvstore_types::Timestamp;
use parking_lot::Mutex;

pub(crate) use self::readings::{ClockReadings, micros};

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
