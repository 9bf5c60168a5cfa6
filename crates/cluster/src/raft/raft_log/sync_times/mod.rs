//! Tracks the sync latency of the log's disk, for health checks and for choosing the next leader.
//! The caller supplies the current time.

use std::time::{Duration, Instant};

/// The number of syncs from which the median is taken, so that a single slow sync has no effect.
const SAMPLES: usize = 5;
/// A sync that finished longer ago than this counts as instantaneous.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct SyncTimes {
    running_since: Option<Instant>,
    /// The finish time and duration of the most recent syncs, newest first.
    samples: [Option<(Instant, Duration)>; SAMPLES],
}

impl SyncTimes {
    pub(super) const fn begin(&mut self, now: Instant) {
        self.running_since = Some(now);
    }

    pub(super) fn end(&mut self, now: Instant) {
        self.samples.rotate_right(1);
        self.samples[0] = self.running_since.take().map(|started| (now, now - started));
    }

    /// Returns the age of the sync in progress or the median duration of recent syncs, whichever is
    /// longer.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        let mut durations = self.samples.map(|sample| match sample {
            Some((ended, duration)) if now - ended <= SAMPLE_AGE_MAX => duration,
            _ => Duration::ZERO,
        });
        durations.sort_unstable();
        let median = durations[SAMPLES / 2];

        let running = self.running_since.map_or(Duration::ZERO, |started| now - started);
        median.max(running)
    }
}

#[cfg(test)]
mod tests;
