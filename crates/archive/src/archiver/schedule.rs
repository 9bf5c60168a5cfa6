//! Decides when to take a snapshot and when to run retention.
//!
//! A snapshot is due if this store has no usable snapshot, if the newest snapshot is a day old and
//! there are newer writes, if the log has grown large compared with the data, or if an operator
//! requests one.
//!
//! Retention runs as part of a scan. The archive is scanned after each snapshot and also
//! periodically. Periodic scans are more frequent while uploads fail, because the object store may
//! be full and retention may free some space.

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
    history::minus,
    limits::{
        CLOCK_TRUST_DELAY, DAY, SCAN_INTERVAL_MAX, SCAN_RETRY_WAIT_MIN, SNAPSHOT_INTERVAL_MIN,
        SNAPSHOT_LOG_BYTES_MAX, SNAPSHOT_LOG_BYTES_MIN, SNAPSHOT_LOG_FACTOR,
        SNAPSHOT_RETRY_WAIT_MAX,
    },
};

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
    let (mut backoff, mut seen_counters, mut is_confirmed) =
        (ArchiverBackoff::default(), (0, 0), true);
    let mut scans =
        PeriodicScans { last: scanned_at, retry_wait: SCAN_RETRY_WAIT_MIN, has_failed: false };
    let mut size_triggered_at = Timestamp::ZERO;
    while !cancel.is_cancelled() {
        let latest_counters = {
            let status = context.status.lock();
            (status.gaps, status.snapshot_requests)
        };
        // Reset the backoff after a new gap marker or snapshot request. A written marker proves
        // that the object store works again, and an operator's request should not wait.
        if std::mem::replace(&mut seen_counters, latest_counters) != latest_counters {
            backoff = ArchiverBackoff::default();
        }
        cancel.run_until_cancelled(scans.run_if_due(context, store, backoff.failures() > 0)).await;
        let (started, now) = (Instant::now(), context.options.clock.now());
        let step = if !backoff.has_elapsed(context) {
            None
        } else if let Some(trigger) =
            snapshot_trigger(context, store, minus(now, SNAPSHOT_INTERVAL_MIN) >= size_triggered_at)
        {
            let taken = take_snapshot(context, store, cancel).await;
            if taken.is_ok() {
                is_confirmed = false;
                size_triggered_at =
                    if trigger == SnapshotTrigger::LogSize { now } else { size_triggered_at };
            }
            Some(taken)
        } else if !is_confirmed && !context.finish.is_cancelled() {
            let confirmed = cancel.run_until_cancelled(confirm_snapshot(context, store)).await;
            // Reset the backoff only after a scan has found the new snapshot. If the object store
            // accepts uploads but loses them, the archiver would otherwise take snapshots in a
            // tight loop.
            if matches!(confirmed, Some(Ok(()))) {
                job_health::clear(jobs::SNAPSHOT);
                (is_confirmed, backoff, scans.last) = (true, ArchiverBackoff::default(), now);
            }
            confirmed
        } else {
            None
        };
        match step {
            _ if cancel.is_cancelled() => {}
            None => drop(cancel.run_until_cancelled(context.tick()).await),
            Some(Ok(())) => context.status.lock().snapshot_problem = None,
            Some(Err(error)) => {
                // Wait at least as long as the attempt took, because repeatedly reading all SST
                // files would starve requests of disk bandwidth.
                let minimum = if backoff.failures() == 0 {
                    Duration::ZERO
                } else {
                    started.elapsed().min(SNAPSHOT_RETRY_WAIT_MAX)
                };
                if let Some(next_try_in_seconds) = backoff.fail(context, minimum) {
                    tracing::error!(%error, next_try_in_seconds, "an archive snapshot failed; the \
                        earlier snapshots are unchanged");
                }
                job_health::record_failure(jobs::SNAPSHOT, &error);
                context.status.lock().snapshot_problem = Some(error.to_string());
            }
        }
    }
}

struct PeriodicScans {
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
        let is_clock_trusted_at = |time| minus(time, CLOCK_TRUST_DELAY) >= context.started;
        let is_due =
            minus(now, if is_failing { self.retry_wait } else { SCAN_INTERVAL_MAX }) >= self.last;
        if context.finish.is_cancelled()
            || !(is_due || is_clock_trusted_at(now) && !is_clock_trusted_at(self.last))
        {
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

    let exists = context.status.lock().base.is_some();
    if exists {
        Ok(())
    } else {
        Err(ArchiveError::Missing("the snapshot that was just stored, or the log after it,".into()))
    }
}

fn snapshot_trigger(
    context: &ArchiverContext,
    store: &Arc<str>,
    allows_size_trigger: bool,
) -> Option<SnapshotTrigger> {
    let (end, position) = context.source.last_applied();
    let now = context.options.clock.wall();
    let status = context.status.lock();

    let Some(base) = &status.base else {
        return (!status.has_open_gap).then_some(SnapshotTrigger::Other);
    };
    if context.finish.is_cancelled() {
        return None;
    }

    // A snapshot whose timestamp is far in the future was taken with a wrong clock, so treat it as
    // old.
    let is_old = base
        .newest
        .taken()
        .is_some_and(|taken| taken <= minus(now, DAY) || now <= minus(taken, DAY));
    // Only a snapshot records the system clock, so one is needed for a restore to warn about it.
    let has_new_setback = is_set_back(now, position.stamp) && !shows_setback(&base.newest);
    let is_outdated = end.number > base.newest.last.number && (is_old || has_new_setback)
        || status.log_bytes >= SNAPSHOT_LOG_BYTES_MAX;
    if is_outdated || base.newest.store != *store || status.is_snapshot_requested() {
        return Some(SnapshotTrigger::Other);
    }
    let is_large = status.log_bytes
        >= base.bytes.saturating_mul(SNAPSHOT_LOG_FACTOR).max(SNAPSHOT_LOG_BYTES_MIN);
    (is_large && allows_size_trigger).then_some(SnapshotTrigger::LogSize)
}
