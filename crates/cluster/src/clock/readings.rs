//! Computes the correction of the cluster clock from the clocks of the other nodes, without any
//! I/O.
//!
//! The cluster clock follows the median of the voters' system clocks. It is corrected only if a
//! majority of those clocks is ahead of it, or if a majority is behind it, so one wrong system
//! clock has no effect. If the cluster clock is behind and a majority agrees on the time, the
//! cluster clock jumps forward. Otherwise it runs 50% faster or slower until it converges. It also
//! advances to at least the leader's cluster clock and the timestamp of the last applied entry.

use std::time::Duration;

use kvstore_storage::limits::CLOCK_TOLERANCE_MICROS;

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

impl ClockReadings {
    /// Returns the corrected value of a cluster clock that reads `now` and was last corrected
    /// `elapsed` ago. Returns `None` if the clock has never been set and cannot be set yet.
    pub(super) fn corrected(&self, now: i64, elapsed: Option<Duration>) -> Option<i64> {
        match elapsed {
            None => self.initial_time(),
            Some(elapsed) => Some(self.adjusted_time(now, elapsed)),
        }
    }

    /// Setting the clock needs a reading from a majority or from the leader.
    fn initial_time(&self) -> Option<i64> {
        let from_other_nodes = self.majority_lower_bound().max(self.leader)?;
        Some(from_other_nodes.max(self.stamp))
    }

    fn adjusted_time(&self, now: i64, elapsed: Duration) -> i64 {
        // The largest gradual correction, which makes the clock run 50% faster or slower.
        let step_max = micros(elapsed.min(Duration::from_secs(1))) / 2;

        // Move forward if the clock is behind the last entry, the leader or the majority.
        let mut target = self.stamp;
        if let Some(leader) = self.leader {
            target = target.max(leader);
        }
        if let Some(lower) = self.majority_lower_bound() {
            let reachable = if self.majority_agrees() { lower } else { lower.min(now + step_max) };
            target = target.max(reachable);
        }
        if target > now {
            return target;
        }

        // Otherwise, slow down if the clock is ahead of the majority.
        match self.majority_upper_bound() {
            Some(upper) => upper.clamp(now - step_max, now),
            None => now,
        }
    }

    /// Returns the latest time that a majority of the clocks has certainly reached.
    ///
    /// For three voters that read 100, 101 and 500, both bounds are 101. If the second voter does
    /// not respond, the bounds are 100 and 500. If only one responds, there are no bounds.
    fn majority_lower_bound(&self) -> Option<i64> {
        self.sorted_earliest_times().into_iter().nth_back(self.majority - 1)
    }

    /// Returns the earliest time that a majority of the clocks has certainly not passed.
    fn majority_upper_bound(&self) -> Option<i64> {
        let mut latest_times: Vec<_> = self.voters.iter().map(|(_, latest)| *latest).collect();
        latest_times.sort_unstable();
        latest_times.get(self.majority - 1).copied()
    }

    /// Returns whether a majority of the clocks is within the tolerance of each other.
    fn majority_agrees(&self) -> bool {
        self.sorted_earliest_times().windows(self.majority).any(|clocks| match clocks {
            [first, .., last] => last - first <= CLOCK_TOLERANCE_MICROS,
            // In a single-node cluster, one clock is a majority.
            _ => true,
        })
    }

    fn sorted_earliest_times(&self) -> Vec<i64> {
        let mut times: Vec<_> = self.voters.iter().map(|(earliest, _)| *earliest).collect();
        times.sort_unstable();
        times
    }

    /// Describes the problem with a system clock that reads `wall` at the cluster time `time`, if
    /// there is one.
    pub(super) fn system_clock_problem(&self, wall: i64, time: i64) -> Option<String> {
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
}

pub(crate) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
