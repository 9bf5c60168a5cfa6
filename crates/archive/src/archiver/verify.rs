//! Periodically verifies that the archive still contains what the health status claims, and that no
//! other server writes to it.
//!
//! A verification compares the archive with the last scan, using at most three single-page listings
//! and a few HEAD requests. If anything differs, a full scan determines what happened. This task
//! runs concurrently with snapshots, because a snapshot can take a long time.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::{ArchiveRole, job_health};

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
    history::minus,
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

/// Verifies the archive periodically. Never returns.
pub(super) async fn verify_periodically(context: &ArchiverContext, store: &Arc<str>) {
    let clock = &context.options.clock;
    let busy_interval =
        context.options.every.saturating_mul(VERIFY_EVERY_UPLOADS).min(VERIFY_INTERVAL);
    let (started, mut verified_record) = (clock.now(), context.status.lock().archived);
    let (mut verified_at, mut writer_checked_at, mut backoff) =
        (started, started, ArchiverBackoff::default());
    // Another server that keeps writing to this archive must not cause a full scan at every
    // verification, so the wait between such scans doubles.
    let (mut scanned_at, mut scan_wait) = (started, Duration::ZERO);
    loop {
        context.tick().await;
        let now = clock.now();
        let (archived, is_diverged) = {
            let status = context.status.lock();
            (status.archived, status.missing_writes.is_some())
        };
        let interval =
            if archived == verified_record { VERIFY_INTERVAL_IDLE } else { busy_interval };
        let is_full_check = backoff.failures() > 0 || minus(now, interval) >= verified_at;
        let is_writer_check_due = (is_diverged || minus(now, OVERLAP_WINDOW) < started)
            && minus(now, VERIFY_INTERVAL) >= writer_checked_at;
        let may_run = backoff.has_elapsed(context)
            && !context.finish.is_cancelled()
            && context.source.role() == ArchiveRole::Leader;
        if !may_run || !(is_full_check || is_writer_check_due) {
            continue;
        }
        let verified = async {
            match compare(context, store, is_full_check).await? {
                ArchiveChange::None => scan_wait = Duration::ZERO,
                ArchiveChange::OtherWriter if minus(now, scan_wait) < scanned_at => {}
                ArchiveChange::OtherWriter => {
                    rescan(context, store, RetentionMode::Skip).await?;
                    (scanned_at, scan_wait) =
                        (now, (scan_wait * 2).clamp(busy_interval, SCAN_INTERVAL_MAX));
                }
                change @ (ArchiveChange::ObjectMissing | ArchiveChange::MarkerMissing) => {
                    assess_loss(context, store, change).await?
                }
            }
            Ok::<(), ArchiveError>(())
        };
        let verified = verified.await;
        job_health::record(jobs::VERIFICATION, &verified);
        let problem = verified.err().map(|error| error.to_string());
        if let Some(error) = &problem {
            if let Some(next_try_in_seconds) = backoff.fail(context, Duration::ZERO) {
                tracing::error!(%error, next_try_in_seconds, "failed to verify the archive");
            }
        } else {
            (writer_checked_at, backoff) = (now, ArchiverBackoff::default());
            if is_full_check {
                (verified_at, verified_record) = (now, archived);
            }
        }
        context.status.lock().verification_problem = problem;
    }
}

/// Verifies the archive after the last upload of a shutdown. An operator may remove the data
/// directory after a successful exit, so the archive must be restorable by then. If objects that a
/// restore needs are missing, this function waits for a new snapshot. If the archive is
/// unreachable, it is assumed to be intact.
pub(super) async fn verify_before_exit(context: &ArchiverContext, store: &Arc<str>) {
    let compared =
        tokio::time::timeout(FINAL_VERIFICATION_TIMEOUT, compare(context, store, true)).await;
    let Ok(Ok(change @ (ArchiveChange::ObjectMissing | ArchiveChange::MarkerMissing))) = compared
    else {
        return;
    };

    // Treat the latest state as not restorable, so that the shutdown reports a failure unless the
    // following scan finds a usable snapshot or a new snapshot completes.
    context.status.lock().no_base_since.get_or_insert_with(Instant::now);
    if let Err(error) = assess_loss(context, store, change).await {
        context.status.lock().verification_problem = Some(error.to_string());
    }

    while context.status.lock().no_base_since.is_some() {
        context.tick().await;
    }
}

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
        context.archive.put(MARKER.into(), Bytes::new()).await
    } else {
        Ok(())
    }
}

/// Compares the archive with the last scan. Unless `is_full_check` is set, this only looks for
/// other writers and for discarded histories.
async fn compare(
    context: &ArchiverContext,
    store: &Arc<str>,
    is_full_check: bool,
) -> Result<ArchiveChange, ArchiveError> {
    let (archive, mut expected) = (&context.archive, context.expected.lock().await);
    let mut has_other_writer = false;
    if is_full_check {
        let top_level = archive.list_top_level().await?;
        if !top_level.has_marker {
            return Ok(ArchiveChange::MarkerMissing);
        }
        has_other_writer =
            top_level.stores.iter().any(|store| !expected.stores.contains(store.as_str()));
    }
    for path in expected.required.iter().filter(|_| is_full_check).chain(&expected.diverged) {
        if !archive.exists(path).await? {
            return Ok(ArchiveChange::ObjectMissing);
        }
    }

    if let Some((other, next_record)) = &expected.other_log {
        has_other_writer |= archive
            .list_log_from(other, *next_record)
            .await?
            .iter()
            .any(|object| expected.is_new(object));
    }

    let change = compare_own_log(context, store, &mut expected).await?;
    Ok(change.max(if has_other_writer { ArchiveChange::OtherWriter } else { ArchiveChange::None }))
}

/// Checks the log objects that were uploaded under this store's name since the last verification.
///
/// This follows the chain of objects backward, from the last archived record to the last verified
/// object. If the chain is broken, an object is missing. If a new object is not part of the chain
/// and this store lacks its last record, another server uploaded it.
async fn compare_own_log(
    context: &ArchiverContext,
    store: &Arc<str>,
    expected: &mut ExpectedObjects,
) -> Result<ArchiveChange, ArchiveError> {
    let mut needed = context.status.lock().archived.unwrap_or_default();
    let (mut change, mut newest) = (ArchiveChange::None, None);
    for object in context.archive.list_log_from(store, expected.log_from).await?.iter().rev() {
        if object.covers(needed) {
            needed = object.before().unwrap_or_default();
            newest.get_or_insert(object.first());
        } else if expected.is_new(object) && !context.is_local(object.last) {
            change = ArchiveChange::OtherWriter;
        }
    }

    if needed.number >= expected.log_from {
        return Ok(ArchiveChange::ObjectMissing);
    }

    // If another server has uploaded objects, do not advance `log_from`, so that later
    // verifications keep listing those objects until a scan has examined them.
    if change == ArchiveChange::None {
        expected.log_from = newest.unwrap_or(expected.log_from);
    }
    Ok(change)
}
