//! Decides when to take a snapshot and when to run retention.
//!
//! The archive is an object store that holds snapshots and the log of later writes. A *gap* is a
//! run of log records that could not be archived. The gap is *open* until a *gap marker*, which
//! stands for those records, has been written to the archive. A snapshot is *usable* if the log
//! after it has no gap. `status.base` describes the usable snapshots, and is `None` without any.
//!
//! A snapshot is due if this store has no usable snapshot, if the newest snapshot is a day old and
//! there are newer writes, if the log has grown large compared with the data, or if an operator
//! requests one.
//!
//! A new snapshot is *unconfirmed* until a *scan*, which lists the whole archive, has found it.
//! Each iteration of `run_snapshot_schedule` runs a periodic scan if one is due. Unless it is
//! backing off after a failure, it then takes a snapshot that is due, or else confirms the last
//! one, or else sleeps.
//!
//! Retention deletes expired objects, and runs as part of both kinds of scan. Periodic scans are
//! more frequent while uploads fail, because the object store may be full and retention may free
//! some space.
//!
//! Two tokens end the work. `cancel` interrupts the current step. `context.finish` is canceled when
//! the server begins to shut down, after which no scan starts, and a snapshot starts only if there
//! is no usable one.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::job_health;
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

use super::{
    assess::{RetentionMode, rescan},
    backoff::ArchiverBackoff,
    context::ArchiverContext,
    jobs,
    snapshot::take_snapshot,
};
use crate::{
    clock_doubt::{is_set_back, shows_setback},
    error::ArchiveError,
    history::has_elapsed,
    limits::{
        DAY, SCAN_INTERVAL_MAX, SCAN_RETRY_WAIT_MIN, SNAPSHOT_INTERVAL_MIN, SNAPSHOT_LOG_BYTES_MAX,
        SNAPSHOT_LOG_BYTES_MIN, SNAPSHOT_LOG_FACTOR, SNAPSHOT_RETRY_WAIT_MAX,
    },
};

/// Why a snapshot is due. Only snapshots for `LogSize` are limited by `SNAPSHOT_INTERVAL_MIN`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SnapshotTrigger {
    LogSize,
    Other,
}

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
            None => {
                cancel.run_until_cancelled(context.tick()).await;
            }
            Some(Ok(())) => context.status.lock().snapshot_problem = None,
            Some(Err(error)) => schedule.report_failure(&error, started),
        }
    }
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
    /// Whether a scan has found the snapshot that was taken last.
    is_confirmed: bool,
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
            scans: PeriodicScans {
                last: scanned_at,
                retry_wait: SCAN_RETRY_WAIT_MIN,
                has_failed: false,
            },
            backoff: ArchiverBackoff::default(),
            seen_gaps: 0,
            seen_requests: 0,
            is_confirmed: true,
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

    /// Takes a snapshot or confirms the previous one. Returns `None` if neither is due, or if the
    /// confirmation was canceled.
    async fn run_due_step(&mut self) -> Option<Result<(), ArchiveError>> {
        let Self { context, store, cancel, .. } = *self;
        let now = context.options.clock.now();
        if !self.backoff.has_elapsed(context) {
            return None;
        }

        let allows_size_trigger = has_elapsed(SNAPSHOT_INTERVAL_MIN, self.size_triggered_at, now);
        if let Some(trigger) = snapshot_trigger(context, store, allows_size_trigger) {
            let taken = take_snapshot(context, store, cancel).await;
            if taken.is_ok() {
                self.is_confirmed = false;
                if trigger == SnapshotTrigger::LogSize {
                    self.size_triggered_at = now;
                }
            }
            return Some(taken);
        }

        if self.is_confirmed || context.finish.is_cancelled() {
            return None;
        }

        // Reset the backoff only after a scan has found the new snapshot. If the object store
        // accepts uploads but loses them, the archiver would otherwise take snapshots in a tight
        // loop.
        let confirmed = cancel.run_until_cancelled(confirm_snapshot(context, store)).await?;
        if confirmed.is_ok() {
            job_health::clear(jobs::SNAPSHOT);
            self.is_confirmed = true;
            self.backoff = ArchiverBackoff::default();
            self.scans.last = now;
        }
        Some(confirmed)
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

struct PeriodicScans {
    /// When the last scan began.
    last: Timestamp,
    /// The interval between scans while something is failing.
    retry_wait: Duration,
    has_failed: bool,
}

impl PeriodicScans {
    async fn run_if_due(
        &mut self,
        context: &ArchiverContext,
        store: &Arc<str>,
        snapshots_fail: bool,
    ) {
        let now = context.options.clock.now();
        let is_failing = {
            let status = context.status.lock();
            self.has_failed
                || snapshots_fail
                || status.log_problem.is_some()
                || status.retention_problem.is_some()
        };

        let interval = if is_failing { self.retry_wait } else { SCAN_INTERVAL_MAX };
        let has_interval_elapsed = has_elapsed(interval, self.last, now);
        // A machine may boot with a clock that is far ahead, which would make every object look
        // expired. Retention therefore trusts the clock only after the archiver has run for
        // `CLOCK_TRUST_DELAY`, and a scan is due as soon as that time has passed.
        let has_clock_become_trusted =
            context.is_clock_trusted_at(now) && !context.is_clock_trusted_at(self.last);
        let is_due = has_interval_elapsed || has_clock_become_trusted;
        if context.finish.is_cancelled() || !is_due {
            return;
        }

        let scanned = rescan(context, store, RetentionMode::Run).await;
        self.has_failed = scanned.is_err();
        if let Err(error) = scanned {
            let status = context.status.lock();
            // Uploads and verifications already report an outage, and notice its end sooner.
            if status.log_problem.is_none() && status.verification_problem.is_none() {
                job_health::record_failure(jobs::SCAN, error);
            }
        }

        self.retry_wait = if is_failing {
            (self.retry_wait * 2).min(SCAN_INTERVAL_MAX)
        } else {
            SCAN_RETRY_WAIT_MIN
        };
        self.last = now;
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

/// Returns the reason for which a snapshot is due, if there is one.
fn snapshot_trigger(
    context: &ArchiverContext,
    store: &Arc<str>,
    allows_size_trigger: bool,
) -> Option<SnapshotTrigger> {
    let (last_record, position) = context.source.last_applied();
    let now = context.options.clock.wall();
    let status = context.status.lock();

    // Without a usable snapshot, nothing can be restored, so take one even during shutdown. Wait
    // for the marker of an open gap first, because a snapshot that overlaps with a gap fails.
    let Some(base) = &status.base else {
        return (!status.has_open_gap).then_some(SnapshotTrigger::Other);
    };
    if context.finish.is_cancelled() {
        return None;
    }

    let is_old = base.newest.taken().is_some_and(|taken| is_old_snapshot(taken, now));
    // The system clock was set back if it is far behind the timestamp of the last write. Only a
    // snapshot records the system clock, so a later restore can warn about the setback only if a
    // snapshot was taken during it. `shows_setback` tells whether the newest snapshot was.
    let has_new_setback = is_set_back(now, position.stamp) && !shows_setback(&base.newest);
    let has_new_records = last_record.number > base.newest.last.number;
    let is_outdated = has_new_records && (is_old || has_new_setback);

    // `log_bytes` is the size of the log since the last snapshot.
    let has_maximum_log = status.log_bytes >= SNAPSHOT_LOG_BYTES_MAX;
    // A restored store starts with a snapshot of the store that it was restored from.
    let is_inherited = base.newest.store != *store;
    if is_outdated || has_maximum_log || is_inherited || status.is_snapshot_requested() {
        return Some(SnapshotTrigger::Other);
    }

    let large_log_bytes =
        base.bytes.saturating_mul(SNAPSHOT_LOG_FACTOR).max(SNAPSHOT_LOG_BYTES_MIN);
    let is_large = status.log_bytes >= large_log_bytes;
    (is_large && allows_size_trigger).then_some(SnapshotTrigger::LogSize)
}

/// Returns whether a snapshot is at least a day old. A snapshot whose timestamp is at least a day
/// in the future was taken with a wrong clock, so it counts as old too.
fn is_old_snapshot(taken: Timestamp, now: Timestamp) -> bool {
    has_elapsed(DAY, taken, now) || has_elapsed(DAY, now, taken)
}
