//! `Progress`: whether the committer gets on. A job that does not end is a stall.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::WRITE_STALL_SECONDS;

#[derive(Default)]
pub(crate) struct Progress {
    /// Grows when a job begins and when it ends: it is odd while one is under way.
    steps: AtomicU64,
    /// The step at which the watchdog found the committer stalled last.
    stalled_at: AtomicU64,
}

impl Progress {
    /// Marks a job as under way until the returned guard is dropped.
    pub(crate) fn begin(&self) -> JobGuard<'_> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        JobGuard(self)
    }

    /// Whether a job has been under way for longer than any should be.
    #[inline]
    pub(crate) fn is_stalled(&self) -> bool {
        let steps = self.steps.load(Ordering::Relaxed);
        steps % 2 == 1 && self.stalled_at.load(Ordering::Relaxed) == steps
    }
}

pub(crate) struct JobGuard<'a>(&'a Progress);

impl Drop for JobGuard<'_> {
    fn drop(&mut self) {
        self.0.steps.fetch_add(1, Ordering::Relaxed);
    }
}

/// Finds stalls. Looks are counted rather than time, so that a process that stood still itself does not take that for a disk's.
#[derive(Default)]
pub(crate) struct StallDetector {
    last_steps: u64,
    unchanged_checks: u64,
}

impl StallDetector {
    /// To be called once a second.
    pub(crate) fn check(&mut self, progress: &Progress) {
        let steps = progress.steps.load(Ordering::Relaxed);
        self.unchanged_checks =
            if steps == self.last_steps { self.unchanged_checks + 1 } else { 0 };
        self.last_steps = steps;
        if self.unchanged_checks >= WRITE_STALL_SECONDS {
            progress.stalled_at.store(steps, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_job_is_reported_as_stalled_until_it_finishes() {
        let (progress, mut detector) = (Progress::default(), StallDetector::default());
        (0..=WRITE_STALL_SECONDS).for_each(|_| detector.check(&progress));
        assert!(!progress.is_stalled(), "nothing was to be done");
        let slow = progress.begin();
        (0..WRITE_STALL_SECONDS).for_each(|_| detector.check(&progress));
        assert!(!progress.is_stalled(), "it was first seen 29 seconds ago");
        detector.check(&progress);
        assert!(progress.is_stalled());
        drop(slow);
        assert!(!progress.is_stalled(), "at once, without another look");
        let _next = progress.begin();
        detector.check(&progress);
        assert!(!progress.is_stalled(), "another job is another chance");
    }
}
