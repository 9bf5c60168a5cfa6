//! The archiver task that takes snapshots (`trigger.rs` decides when) and runs the periodic scans
//! of the archive (`scans.rs`).
//!
//! Each new snapshot is *confirmed* by a scan, which checks that the object store really has it.
//!
//! `cancel` interrupts the current step. `context.finish` is canceled when the server begins to
//! shut down, after which no scan starts.

mod scans;
mod trigger;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::job_health;
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

use self::{
    scans::PeriodicScans,
    trigger::{SnapshotTrigger, snapshot_trigger},
};
use super::{
    assess::{RetentionMode, rescan},
    backoff::ArchiverBackoff,
    context::ArchiverContext,
    jobs,
    snapshot::take_snapshot,
};
use crate::{
    error::ArchiveError,
    limits::{SNAPSHOT_INTERVAL_MIN, SNAPSHOT_RETRY_WAIT_MAX},
    time::has_elapsed,
};

/// Takes snapshots and runs retention until it is canceled. Releases any checkpoint before it
/// returns. `scanned_at` is the time at which the session's first scan began.
pub(super) async fn run_snapshot_schedule(
    context: &Arc<ArchiverContext>,
    store: &Arc<str>,
    scanned_at: Timestamp,
    cancel: &CancellationToken,
) {
    let mut schedule = SnapshotSchedule::new(context, store, scanned_at, cancel);

    while !cancel.is_cancelled() {
        schedule.reset_backoff_after_gap_or_request();
        let snapshots_fail = schedule.backoff.failures() > 0;
        cancel.run_until_cancelled(schedule.scans.run_if_due(context, store, snapshots_fail)).await;

        let started = Instant::now();
        let outcome = schedule.run_due_step().await;
        if cancel.is_cancelled() {
            // A step that was canceled returns an error, which is not a failure to report.
            return;
        }

        match outcome {
            StepOutcome::Idle => {
                cancel.run_until_cancelled(context.tick()).await;
            }
            StepOutcome::Succeeded => context.status.lock().snapshot_problem = None,
            StepOutcome::Failed(error) => schedule.report_failure(&error, started),
        }
    }
}

enum StepOutcome {
    Idle,
    Succeeded,
    Failed(ArchiveError),
}

struct SnapshotSchedule<'a> {
    context: &'a Arc<ArchiverContext>,
    store: &'a Arc<str>,
    cancel: &'a CancellationToken,
    scans: PeriodicScans,
    backoff: ArchiverBackoff,
    /// The number of gap markers when the status was last read. A gap marker stands for log records
    /// that could not be archived, so only a new snapshot makes later writes restorable.
    seen_gaps: u64,
    /// The number of snapshot requests when the status was last read.
    seen_requests: u64,
    /// Set from the end of a snapshot until a scan has found that snapshot.
    needs_confirmation: bool,
    /// When the size of the log last triggered a successful snapshot.
    size_triggered_at: Timestamp,
}

impl<'a> SnapshotSchedule<'a> {
    fn new(
        context: &'a Arc<ArchiverContext>,
        store: &'a Arc<str>,
        scanned_at: Timestamp,
        cancel: &'a CancellationToken,
    ) -> Self {
        Self {
            context,
            store,
            cancel,
            scans: PeriodicScans::new(scanned_at),
            backoff: ArchiverBackoff::default(),
            seen_gaps: 0,
            seen_requests: 0,
            needs_confirmation: false,
            size_triggered_at: Timestamp::ZERO,
        }
    }

    /// Resets the backoff after a new gap marker or snapshot request. A written marker proves that
    /// the object store works again, and an operator's request should not wait.
    fn reset_backoff_after_gap_or_request(&mut self) {
        let status = self.context.status.lock();
        if status.gaps != self.seen_gaps || status.snapshot_requests != self.seen_requests {
            self.seen_gaps = status.gaps;
            self.seen_requests = status.snapshot_requests;
            self.backoff = ArchiverBackoff::default();
        }
    }

    /// Takes a snapshot if one is due, and otherwise confirms the previous one.
    async fn run_due_step(&mut self) -> StepOutcome {
        let now = self.context.options.clock.now();
        if !self.backoff.has_elapsed(self.context) {
            return StepOutcome::Idle;
        }

        if let Some(trigger) = snapshot_trigger(self.context, self.store)
            && !self.is_rate_limited(trigger, now)
        {
            self.take(trigger, now).await
        } else if self.needs_confirmation && !self.context.finish.is_cancelled() {
            self.confirm(now).await
        } else {
            StepOutcome::Idle
        }
    }

    fn is_rate_limited(&self, trigger: SnapshotTrigger, now: Timestamp) -> bool {
        trigger == SnapshotTrigger::LargeLog
            && !has_elapsed(SNAPSHOT_INTERVAL_MIN, self.size_triggered_at, now)
    }

    async fn take(&mut self, trigger: SnapshotTrigger, now: Timestamp) -> StepOutcome {
        if let Err(error) = take_snapshot(self.context, self.store, self.cancel).await {
            return StepOutcome::Failed(error);
        }

        self.needs_confirmation = true;
        if trigger == SnapshotTrigger::LargeLog {
            self.size_triggered_at = now;
        }
        StepOutcome::Succeeded
    }

    async fn confirm(&mut self, now: Timestamp) -> StepOutcome {
        let confirmation = confirm_snapshot(self.context, self.store);
        let Some(confirmed) = self.cancel.run_until_cancelled(confirmation).await else {
            return StepOutcome::Idle;
        };
        if let Err(error) = confirmed {
            return StepOutcome::Failed(error);
        }

        job_health::clear(jobs::SNAPSHOT);
        self.needs_confirmation = false;
        // The backoff is not reset earlier, because an object store that accepts uploads but loses
        // them would then cause snapshots in a tight loop.
        self.backoff = ArchiverBackoff::default();
        self.scans.record_scan(now);
        StepOutcome::Succeeded
    }

    /// Reports that the attempt that began at `started` has failed, and delays the next one.
    fn report_failure(&mut self, error: &ArchiveError, started: Instant) {
        // After repeated failures, wait at least as long as the attempt took, because repeatedly
        // reading all SST files would starve requests of disk bandwidth.
        let minimum = if self.backoff.failures() == 0 {
            Duration::ZERO
        } else {
            started.elapsed().min(SNAPSHOT_RETRY_WAIT_MAX)
        };
        if let Some(next_try_in_seconds) = self.backoff.fail(self.context, minimum) {
            tracing::error!(%error, next_try_in_seconds, "an archive snapshot failed; the earlier \
                snapshots are unchanged");
        }

        job_health::record_failure(jobs::SNAPSHOT, error);
        self.context.status.lock().snapshot_problem = Some(error.to_string());
    }
}

/// Scans the archive after a snapshot, and fails unless the scan finds that snapshot.
async fn confirm_snapshot(context: &ArchiverContext, store: &Arc<str>) -> Result<(), ArchiveError> {
    rescan(context, store, RetentionMode::Run).await?;

    // The scan updates `base`, which is set only if a snapshot and the log after it were found.
    let has_usable_snapshot = context.status.lock().base.is_some();
    if has_usable_snapshot {
        Ok(())
    } else {
        Err(ArchiveError::Missing("the snapshot that was just stored, or the log after it,".into()))
    }
}
