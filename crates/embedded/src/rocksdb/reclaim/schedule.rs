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
    written_at_last_round: u64,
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
            written_at_last_round: 0,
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

        // On a small volume, a cache can fill its remaining space in less than a second.
        let written = written_bytes.load(Ordering::Relaxed);
        let is_cache_waiting = written != self.written_at_last_round
            && compactor.cache_needs_room.load(Ordering::Relaxed);
        if !is_cache_waiting && self.last_round_at.elapsed() < self.interval(urgency) {
            return;
        }

        self.last_round_at = Instant::now();
        self.written_at_last_round = written;
        let result = compactor.run_round(&mut self.sweeps, urgency);
        record_round_health(&result);

        // A busy store tolerates too much garbage for its size to say how much data is live.
        let is_clean = result == Ok(RoundOutcome::NothingToRelocate)
            && urgency != Urgency::Busy
            && self.sweeps.has_nothing_to_do();
        if is_clean {
            compactor.clean_rounds.fetch_add(1, Ordering::Relaxed);
        }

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
        let is_low = compactor.space.free_bytes() < compactor.space.alert_bytes();
        if is_low || compactor.cache_needs_room.load(Ordering::Relaxed) {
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
