//! Periodically verifies that the archive still contains what the health status claims, and that no
//! other server writes to it.
//!
//! A verification compares the archive with the last scan, using at most three single-page listings
//! and a few HEAD requests. If anything differs, a full scan determines what happened. This task
//! runs concurrently with snapshots, because a snapshot can take a long time.
//!
//! There are two schedules. A `Full` verification runs every `busy_interval` while the store
//! receives writes, and every `VERIFY_INTERVAL_IDLE` otherwise. In between, an `OtherWriters`
//! verification runs every `VERIFY_INTERVAL`, but only shortly after the session starts or while
//! the archive has writes that this store lacks.
//!
//! The *marker* is an empty object that the first startup writes. Its absence means that the
//! location was emptied or unmounted.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::{ArchiveRole, RecordId, job_health};
use kvstore_types::Timestamp;

use super::{
    assess::{RetentionMode, rescan},
    backoff::ArchiverBackoff,
    context::ArchiverContext,
    expected::ExpectedObjects,
    jobs,
};
use crate::{
    archive::MARKER,
    error::ArchiveError,
    history::has_elapsed,
    limits::{
        FINAL_VERIFICATION_TIMEOUT, OVERLAP_WINDOW, SCAN_INTERVAL_MAX, VERIFY_EVERY_UPLOADS,
        VERIFY_INTERVAL, VERIFY_INTERVAL_IDLE,
    },
};

/// How the archive differs from the last scan, in ascending order of urgency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ArchiveChange {
    None,
    /// Another server has uploaded something.
    OtherWriter,
    ObjectMissing,
    MarkerMissing,
}

/// How much of the archive a verification examines.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VerificationScope {
    Full,
    /// Only looks for other writers and for discarded histories.
    OtherWriters,
}

struct PeriodicVerifier<'a> {
    context: &'a ArchiverContext,
    store: &'a Arc<str>,
    started: Timestamp,
    /// The time between full verifications while the store receives writes.
    busy_interval: Duration,
    /// The time of the last full verification.
    verified_at: Timestamp,
    /// The last archived record at that time.
    verified_record: Option<RecordId>,
    /// The time of the last verification of any scope.
    writer_checked_at: Timestamp,
    /// The time of the last scan that another writer caused.
    scanned_at: Timestamp,
    /// The minimum time between such scans. Another server that keeps writing to this archive must
    /// not cause a full scan at every verification, so this wait doubles.
    scan_wait: Duration,
    backoff: ArchiverBackoff,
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
        let busy_interval =
            context.options.every.saturating_mul(VERIFY_EVERY_UPLOADS).min(VERIFY_INTERVAL);
        let started = context.options.clock.now();
        let verified_record = context.status.lock().archived;

        Self {
            context,
            store,
            started,
            busy_interval,
            verified_at: started,
            verified_record,
            writer_checked_at: started,
            scanned_at: started,
            scan_wait: Duration::ZERO,
            backoff: ArchiverBackoff::default(),
        }
    }

    async fn run_if_due(&mut self) {
        let context = self.context;
        let now = context.options.clock.now();
        let (archived, has_missing_writes) = {
            let status = context.status.lock();
            (status.archived, status.missing_writes.is_some())
        };

        let may_run = self.backoff.has_elapsed(context)
            && !context.finish.is_cancelled()
            && context.source.role() == ArchiveRole::Leader;
        if !may_run {
            return;
        }
        let Some(scope) = self.due_scope(now, archived, has_missing_writes) else { return };

        let verified = self.verify(scope, now).await;
        job_health::record(jobs::VERIFICATION, &verified);

        let problem = verified.err().map(|error| error.to_string());
        if let Some(error) = &problem {
            if let Some(next_try_in_seconds) = self.backoff.fail(context, Duration::ZERO) {
                tracing::error!(%error, next_try_in_seconds, "failed to verify the archive");
            }
        } else {
            self.writer_checked_at = now;
            self.backoff = ArchiverBackoff::default();
            if scope == VerificationScope::Full {
                self.verified_at = now;
                self.verified_record = archived;
            }
        }
        context.status.lock().verification_problem = problem;
    }

    /// Returns the scope of the verification that is due, if any.
    fn due_scope(
        &self,
        now: Timestamp,
        archived: Option<RecordId>,
        has_missing_writes: bool,
    ) -> Option<VerificationScope> {
        let is_idle = archived == self.verified_record;
        let interval = if is_idle { VERIFY_INTERVAL_IDLE } else { self.busy_interval };
        if self.backoff.failures() > 0 || has_elapsed(interval, self.verified_at, now) {
            return Some(VerificationScope::Full);
        }

        // Shortly after startup, the server that this server replaced may still be running.
        let has_just_started = !has_elapsed(OVERLAP_WINDOW, self.started, now);
        let suspects_other_writer = has_missing_writes || has_just_started;
        let is_due =
            suspects_other_writer && has_elapsed(VERIFY_INTERVAL, self.writer_checked_at, now);
        is_due.then_some(VerificationScope::OtherWriters)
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
                        (self.scan_wait * 2).clamp(self.busy_interval, SCAN_INTERVAL_MAX);
                }
            }
            change @ (ArchiveChange::ObjectMissing | ArchiveChange::MarkerMissing) => {
                assess_loss(self.context, self.store, change).await?;
            }
        }
        Ok(())
    }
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

/// Compares the archive with the last scan.
async fn compare(
    context: &ArchiverContext,
    store: &Arc<str>,
    scope: VerificationScope,
) -> Result<ArchiveChange, ArchiveError> {
    let archive = &context.archive;
    let mut expected = context.expected.lock().await;

    let mut has_other_writer = false;
    if scope == VerificationScope::Full {
        let top_level = archive.list_top_level().await?;
        if !top_level.has_marker {
            return Ok(ArchiveChange::MarkerMissing);
        }
        has_other_writer =
            top_level.stores.iter().any(|store| !expected.stores.contains(store.as_str()));
    }

    // `required` holds the needed objects that a deletion by age would remove first. `diverged`
    // holds the last object of each history with writes that this store lacks. If such an object
    // is gone, an operator has probably discarded that history.
    let required = match scope {
        VerificationScope::Full => expected.required.as_slice(),
        VerificationScope::OtherWriters => &[],
    };
    for path in required.iter().chain(&expected.diverged) {
        if !archive.exists(path).await? {
            return Ok(ArchiveChange::ObjectMissing);
        }
    }

    // Of the other stores, only the one with the most recent upload is watched for new uploads.
    if let Some((other, next_record)) = &expected.other_log {
        let listed = archive.list_log_from(other, *next_record).await?;
        has_other_writer |= listed.iter().any(|object| expected.is_new(object));
    }

    let change = compare_own_log(context, store, &mut expected).await?;
    Ok(if has_other_writer { change.max(ArchiveChange::OtherWriter) } else { change })
}

/// Checks the log objects that were uploaded under this store's name since the last verification.
///
/// This follows the chain of objects backward, from the last archived record to the last verified
/// object. If the chain is broken, an object is missing. If a new object is not part of the chain
/// and this store lacks its last record, another server uploaded it.
///
/// For example, suppose that `log_from` is 11, record 30 is the last archived one, and the listing
/// has objects with the records 11 to 20 and 21 to 30. `needed` then goes from 30 to 20 to 10,
/// which is before `log_from`. If the first object were lost, `needed` would stay at 20.
async fn compare_own_log(
    context: &ArchiverContext,
    store: &Arc<str>,
    expected: &mut ExpectedObjects,
) -> Result<ArchiveChange, ArchiveError> {
    // `needed` is the record that the next older object of the chain must contain.
    // Verifications start after `resume`, which sets `archived`.
    let mut needed = context.status.lock().archived.unwrap_or_default();
    let listed = context.archive.list_log_from(store, expected.log_from).await?;

    let mut change = ArchiveChange::None;
    let mut newest_start = None;
    for object in listed.iter().rev() {
        if object.covers(needed) {
            // The listing contains only log objects, which always have a predecessor.
            needed = object.before().unwrap_or_default();
            newest_start.get_or_insert(object.first());
        } else if expected.is_new(object) && !context.is_local(object.last) {
            change = ArchiveChange::OtherWriter;
        }
    }

    // An intact chain leads back to a record before the start of the listing.
    let is_chain_broken = needed.number >= expected.log_from;
    if is_chain_broken {
        return Ok(ArchiveChange::ObjectMissing);
    }

    // If another server has uploaded objects, do not advance `log_from`, so that later
    // verifications keep listing those objects until a scan has examined them.
    if change == ArchiveChange::None
        && let Some(newest_start) = newest_start
    {
        expected.log_from = newest_start;
    }
    Ok(change)
}
