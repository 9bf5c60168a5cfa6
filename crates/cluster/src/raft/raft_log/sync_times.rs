//! `SyncTimes`: how long the log's disk takes, for health and for the choice of a successor. It is given the time.

use std::time::{Duration, Instant};

/// The typical sync is the median of so many: one slow sync says nothing.
const SAMPLES: usize = 5;
/// A sync that ended longer ago counts as a fast one.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct SyncTimes {
    running_since: Option<Instant>,
    /// The end and the length of the last syncs, newest first.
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

    /// The longer of the running sync's age and a typical recent sync.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        let recent = |sample: Option<(Instant, Duration)>| {
            sample.filter(|(ended, _)| now - *ended <= SAMPLE_AGE_MAX)
        };
        let mut durations = self
            .samples
            .map(|sample| recent(sample).map_or(Duration::ZERO, |(_, duration)| duration));
        durations.sort_unstable();
        durations[SAMPLES / 2]
            .max(self.running_since.map_or(Duration::ZERO, |started| now - started))
    }
}

#[cfg(test)]
mod tests;
