//! Decides when the `reclaimer` thread (`maintenance.rs`) searches for deleted data to compact
//! away. One such search is a *round*. Rounds are more frequent and more aggressive while space is
//! low.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use kvstore_storage::CompactionError;

use super::{compactor::Compactor, reclaim::RoundOutcome, reclaim_urgency::Urgency};
use crate::limits::{IDLE_WRITE_BYTES_PER_SECOND_MAX, RESERVE_GROWTH_FREE_BYTES_MIN};

const ROUND_INTERVAL: Duration = Duration::from_secs(10);
const LOW_SPACE_ROUND_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ReclaimSchedule {
    last_round_at: Instant,
    last_result: Result<RoundOutcome, CompactionError>,
}

impl ReclaimSchedule {
    pub(super) fn new() -> Self {
        Self { last_round_at: Instant::now(), last_result: Ok(RoundOutcome::NothingToRelocate) }
    }

    /// Runs a round if one is due. `written_bytes` counts the writes since the last round.
    pub(super) fn run_if_due(&mut self, compactor: &Compactor, written_bytes: &AtomicU64) {
        // Space is low below twice the threshold at which the store rejects new data.
        let is_low_on_space = compactor.space.free_bytes() / 2 < compactor.space.threshold_bytes();
        let elapsed = self.last_round_at.elapsed();
        if elapsed < self.interval(is_low_on_space) {
            return;
        }

        self.last_round_at = Instant::now();
        let write_rate = written_bytes.swap(0, Ordering::Relaxed) / elapsed.as_secs().max(1);
        let result = compactor.run_round(urgency(is_low_on_space, write_rate));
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

    fn interval(&self, is_low_on_space: bool) -> Duration {
        if self.last_result == Ok(RoundOutcome::Relocated) {
            // A round relocates only one batch of blob files, so more work may be waiting.
            Duration::ZERO
        } else if is_low_on_space {
            LOW_SPACE_ROUND_INTERVAL
        } else {
            ROUND_INTERVAL
        }
    }
}

const fn urgency(is_low_on_space: bool, written_bytes_per_second: u64) -> Urgency {
    if is_low_on_space {
        Urgency::LowOnSpace
    } else if written_bytes_per_second <= IDLE_WRITE_BYTES_PER_SECOND_MAX {
        Urgency::Idle
    } else {
        Urgency::Busy
    }
}

/// Reports a success or a failure to the health check. Low space and corruption have their own
/// reports, and the other errors are temporary.
fn record_round_health(result: &Result<RoundOutcome, CompactionError>) {
    if matches!(result, Ok(_) | Err(CompactionError::Failed(_))) {
        kvstore_storage::job_health::record("reclaim the space of deleted data", result);
    }
}
