//! The archiver task that periodically verifies that the archive still contains what the health
//! status claims, and that no other server writes to it.
//!
//! A verification compares the archive with the last scan, which takes only a few requests
//! (`expected.rs`). If anything differs, a full scan determines what happened. This task runs
//! concurrently with snapshots, because a snapshot can take a long time.

mod timer;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::{ArchiveRole, job_health};
use kvstore_types::Timestamp;

use self::timer::{Observation, VerificationTimer};
use super::{
    assess::{RetentionMode, rescan},
    backoff::ArchiverBackoff,
    context::ArchiverContext,
    expected::{ArchiveChange, VerificationScope},
    jobs,
};
use crate::{
    archive::MARKER,
    error::ArchiveError,
    limits::{FINAL_VERIFICATION_TIMEOUT, SCAN_INTERVAL_MAX},
    time::has_elapsed,
};

struct PeriodicVerifier<'a> {
    context: &'a ArchiverContext,
    store: &'a Arc<str>,
    timer: VerificationTimer,
    backoff: ArchiverBackoff,
    /// The time of the last scan that another writer caused.
    scanned_at: Timestamp,
    /// The minimum time between such scans. Another server that keeps writing to this archive must
    /// not cause a full scan at every verification, so this wait doubles.
    scan_wait: Duration,
}

/// Verifies the archive periodically. Never returns.
pub(super) async fn verify_periodically(context: &ArchiverContext, store: &Arc<str>) {
    let mut verifier = PeriodicVerifier::new(context, store);
    loop {
        context.tick().await;
        verifier.run_if_due().await;
    }
}

/// Verifies the archive after the last upload of a shutdown. An operator may remove the data
/// directory after a successful exit, so the archive must be restorable by then. If objects that a
/// restore needs are missing, this function waits for a new snapshot. If the archive is
/// unreachable, it is assumed to be intact.
pub(super) async fn verify_before_exit(context: &ArchiverContext, store: &Arc<str>) {
    let comparison = compare(context, store, VerificationScope::Full);
    let compared = tokio::time::timeout(FINAL_VERIFICATION_TIMEOUT, comparison).await;
    let Ok(Ok(change @ (ArchiveChange::ObjectMissing | ArchiveChange::MarkerMissing))) = compared
    else {
        return;
    };

    // `no_base_since` is set while no snapshot can serve as the base for restoring the latest
    // state. Set it now, so that the shutdown reports a failure unless the following scan finds a
    // usable snapshot or a new snapshot completes.
    context.status.lock().no_base_since.get_or_insert_with(Instant::now);
    if let Err(error) = assess_loss(context, store, change).await {
        context.status.lock().verification_problem = Some(error.to_string());
    }

    // The scan above or a new snapshot clears this field. `Archiver::stop` limits the wait.
    while context.status.lock().no_base_since.is_some() {
        context.tick().await;
    }
}

impl<'a> PeriodicVerifier<'a> {
    fn new(context: &'a ArchiverContext, store: &'a Arc<str>) -> Self {
        let start = Observation::now(context);
        Self {
            context,
            store,
            timer: VerificationTimer::new(context.options.every, start),
            backoff: ArchiverBackoff::default(),
            scanned_at: start.time,
            scan_wait: Duration::ZERO,
        }
    }

    async fn run_if_due(&mut self) {
        let context = self.context;
        let now = Observation::now(context);
        let Some(scope) = self.due_scope(now) else { return };

        let verified = self.verify(scope, now.time).await;
        job_health::record(jobs::VERIFICATION, &verified);

        match verified {
            Ok(()) => {
                self.timer.record_success(scope, now);
                self.backoff = ArchiverBackoff::default();
                context.status.lock().verification_problem = None;
            }
            Err(error) => {
                if let Some(next_try_in_seconds) = self.backoff.fail(context, Duration::ZERO) {
                    tracing::error!(%error, next_try_in_seconds, "failed to verify the archive");
                }
                context.status.lock().verification_problem = Some(error.to_string());
            }
        }
    }

    fn due_scope(&self, now: Observation) -> Option<VerificationScope> {
        let may_run = self.backoff.has_elapsed(self.context)
            && !self.context.finish.is_cancelled()
            && self.context.source.role() == ArchiveRole::Leader;
        if !may_run {
            return None;
        }

        let is_retry = self.backoff.failures() > 0;
        if is_retry { Some(VerificationScope::Full) } else { self.timer.due_scope(now) }
    }

    /// Compares the archive with the last scan, and scans it again if it has changed.
    async fn verify(
        &mut self,
        scope: VerificationScope,
        now: Timestamp,
    ) -> Result<(), ArchiveError> {
        match compare(self.context, self.store, scope).await? {
            ArchiveChange::None => self.scan_wait = Duration::ZERO,
            ArchiveChange::OtherWriter => {
                if has_elapsed(self.scan_wait, self.scanned_at, now) {
                    rescan(self.context, self.store, RetentionMode::Skip).await?;
                    self.scanned_at = now;
                    self.scan_wait =
                        (self.scan_wait * 2).clamp(self.timer.busy_interval, SCAN_INTERVAL_MAX);
                }
            }
            change @ (ArchiveChange::ObjectMissing | ArchiveChange::MarkerMissing) => {
                assess_loss(self.context, self.store, change).await?;
            }
        }
        Ok(())
    }
}

/// Compares the archive with the last scan. The lock is released on return, because a scan that
/// follows needs it too.
async fn compare(
    context: &ArchiverContext,
    store: &Arc<str>,
    scope: VerificationScope,
) -> Result<ArchiveChange, ArchiveError> {
    let mut expected = context.expected.lock().await;
    expected.compare(context, store, scope).await
}

/// Scans the archive to find out what was deleted. A missing archive marker is written again only
/// after a successful scan. Until then, its absence makes every full verification repeat the scan.
async fn assess_loss(
    context: &ArchiverContext,
    store: &Arc<str>,
    change: ArchiveChange,
) -> Result<(), ArchiveError> {
    if change == ArchiveChange::MarkerMissing {
        context.status.lock().report_deletion();
    }

    rescan(context, store, RetentionMode::Skip).await?;

    if change == ArchiveChange::MarkerMissing {
        context.archive.put(MARKER.into(), Bytes::new()).await?;
    }
    Ok(())
}
