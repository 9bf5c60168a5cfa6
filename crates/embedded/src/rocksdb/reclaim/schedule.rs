//! Decides when the `reclaimer` thread (`maintenance.rs`) runs a round. Rounds are more frequent
//! and more aggressive while space is low.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use kvstore_storage::{CompactionError, CompactionReporter};

use super::{RoundOutcome, compactor::Compactor, sweep_schedule::SweepSchedule, urgency::Urgency};
use crate::limits::{IDLE_WRITE_BYTES_PER_SECOND_MAX, RESERVE_GROWTH_FREE_BYTES_MIN};

const ROUND_INTERVAL: Duration = Duration::from_secs(10);
const LOW_SPACE_ROUND_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct ReclaimSchedule {
    last_round_at: Instant,
    last_result: Result<RoundOutcome, CompactionError>,
    sweeps: SweepSchedule,
    /// Whether the write rate was high in the interval that ended at `rate_measured_at`.
    is_busy: bool,
    rate_measured_at: Instant,
}

impl ReclaimSchedule {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self {
            last_round_at: now,
            last_result: Ok(RoundOutcome::NothingToRelocate),
            sweeps: SweepSchedule::new(),
            is_busy: false,
            rate_measured_at: now,
        }
    }

    /// Runs a compaction that an operator has requested.
    pub(crate) fn run_requested(&mut self, compactor: &Compactor, reporter: CompactionReporter) {
        self.sweeps.cancel();
        let result = compactor.run_fully(&reporter);
        reporter.finish(result);
    }

    /// Runs a round if one is due. This takes its measurements out of `written_bytes`.
    pub(crate) fn run_if_due(&mut self, compactor: &Compactor, written_bytes: &AtomicU64) {
        self.measure_write_rate(written_bytes);
        let urgency = self.urgency(compactor);
        if self.last_round_at.elapsed() < self.interval(urgency) {
            return;
        }

        self.last_round_at = Instant::now();
        let result = compactor.run_round(&mut self.sweeps, urgency);
        record_round_health(&result);

        if result == Err(CompactionError::NoRoom) {
            // Give up the file that reserves disk space, because only a compaction can free more.
            compactor.release_reserve_below(RESERVE_GROWTH_FREE_BYTES_MIN);

            let is_new_problem = result != self.last_result;
            if is_new_problem {
                tracing::warn!("{}", CompactionError::NoRoom);
            }
        }
        self.last_result = result;
    }

    fn measure_write_rate(&mut self, written_bytes: &AtomicU64) {
        let elapsed = self.rate_measured_at.elapsed();
        if elapsed < ROUND_INTERVAL {
            return;
        }

        let bytes_per_second = written_bytes.swap(0, Ordering::Relaxed) / elapsed.as_secs();
        self.is_busy = bytes_per_second > IDLE_WRITE_BYTES_PER_SECOND_MAX;
        self.rate_measured_at = Instant::now();
    }

    fn urgency(&self, compactor: &Compactor) -> Urgency {
        // Space is low below twice the threshold at which the store rejects new data.
        if compactor.space.free_bytes() / 2 < compactor.space.threshold_bytes() {
            Urgency::LowOnSpace
        } else if self.is_busy {
            Urgency::Busy
        } else {
            Urgency::Idle
        }
    }

    fn interval(&self, urgency: Urgency) -> Duration {
        // A round does only a part of the work, so more may be waiting.
        let has_more_work = match self.last_result {
            Ok(RoundOutcome::Relocated) => true,
            Ok(RoundOutcome::NothingToRelocate) => self.sweeps.can_continue(urgency),
            Err(_) => false,
        };

        if has_more_work {
            Duration::ZERO
        } else if urgency == Urgency::LowOnSpace {
            LOW_SPACE_ROUND_INTERVAL
        } else {
            ROUND_INTERVAL
        }
    }
}

/// Reports a success or a failure to the health check. Low space and corruption have their own
/// reports, and the other errors are temporary.
fn record_round_health(result: &Result<RoundOutcome, CompactionError>) {
    if matches!(result, Ok(_) | Err(CompactionError::Failed(_))) {
        kvstore_storage::job_health::record("reclaim the space of deleted data", result);
    }
}
