//! Tracks the committer's progress, so that the watchdog can detect a stalled job.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::WRITE_STALL_SECONDS;

#[derive(Default)]
pub(crate) struct CommitterProgress {
    /// Incremented when a job starts and when it finishes, so the value is odd while a job is
    /// running.
    steps: AtomicU64,
    /// The value of `steps` when the watchdog last detected a stall.
    stalled_at: AtomicU64,
}

impl CommitterProgress {
    /// Marks a job as running until the returned guard is dropped.
    pub(crate) fn begin(&self) -> JobGuard<'_> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        JobGuard(self)
    }

    /// Returns whether the current job has been running for too long.
    #[inline]
    pub(crate) fn is_stalled(&self) -> bool {
        let steps = self.steps.load(Ordering::Relaxed);
        let is_running = steps % 2 == 1;
        is_running && self.stalled_at.load(Ordering::Relaxed) == steps
    }
}

pub(crate) struct JobGuard<'a>(&'a CommitterProgress);

impl Drop for JobGuard<'_> {
    fn drop(&mut self) {
        self.0.steps.fetch_add(1, Ordering::Relaxed);
    }
}

/// Detects stalls. It counts checks instead of elapsed time, so that a pause of the whole process
/// is not mistaken for a disk stall.
#[derive(Default)]
pub(crate) struct StallDetector {
    last_steps: u64,
    unchanged_checks: u64,
}

impl StallDetector {
    /// Checks for progress. Must be called once per second.
    pub(crate) fn check(&mut self, progress: &CommitterProgress) {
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
        let (progress, mut detector) = (CommitterProgress::default(), StallDetector::default());
        (0..=WRITE_STALL_SECONDS).for_each(|_| detector.check(&progress));
        assert!(!progress.is_stalled(), "no job was running");
        let slow = progress.begin();
        (0..WRITE_STALL_SECONDS).for_each(|_| detector.check(&progress));
        assert!(!progress.is_stalled(), "the job was first seen only 29 seconds ago");
        detector.check(&progress);
        assert!(progress.is_stalled());
        drop(slow);
        assert!(!progress.is_stalled(), "the stall should clear without another check");
        let _next = progress.begin();
        detector.check(&progress);
        assert!(!progress.is_stalled(), "a new job should not inherit the stall");
    }
}
