//! Starts a session of the archiver: scans the archive, finds the last archived record, and
//! initializes the status.
//!
//! The data directory also stores the last archived record, but that information can be wrong.
//! Objects may have been deleted, another node may have uploaded more log, or the data directory
//! may have been rolled back. The content of the archive therefore takes precedence.
//!
//! No log is uploaded until the location has been listed, which takes one request per 1,000 objects
//! (about 70 requests for a busy week). The reported lag (`behind_seconds`) includes that time, so
//! it can exceed `--archive-every`. On a new leader, it is an estimate until the listing completes.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::{EngineError, RecordId, job_health};
use kvstore_types::Timestamp;

use super::{
    assess::HistoryComparison,
    backoff::ArchiverBackoff,
    context::ArchiverContext,
    cursor::{ArchiveCursor, find_cursor},
    jobs,
    location::{reject_other_store, store_and_origin_names},
};
use crate::{
    archive::MARKER,
    error::ArchiveError,
    history::{histories, history_containing},
    object::ArchiveObject,
    scan::ArchiveScan,
};

/// The amount of log to read when looking for the timestamp of the first unarchived write.
const FIRST_WRITE_BYTES_MAX: u64 = 4 << 10;

/// Scans the archive, retrying until it succeeds, and returns the cursor to resume from.
pub(super) async fn resume(context: &ArchiverContext, store: &Arc<str>) -> ArchiveCursor {
    rely_on_saved_progress(context);

    let mut backoff = ArchiverBackoff::default();
    loop {
        match try_resume(context, store).await {
            Ok(cursor) => return cursor,
            Err(error) => {
                if let Some(next_try_in_seconds) = backoff.fail(context, Duration::ZERO) {
                    tracing::error!(%error, next_try_in_seconds, "cannot open the archive; \
                        retaining the log until it is available");
                }

                job_health::record_failure(jobs::UPLOAD, &error);
                context.status.lock().log_problem = Some(error.to_string());
                backoff.wait(context).await;
            }
        }
    }
}

/// Retains the log and estimates the lag until the object store responds. Both are based on the
/// store's resume points, which are the records that the archive may already contain. The first
/// resume point is the upload progress that is saved in the data directory.
fn rely_on_saved_progress(context: &ArchiverContext) {
    let resume_points = context.source.resume_points();

    // Without any resume point, the default of zero retains the whole log.
    let oldest_point = resume_points.iter().map(|point| point.number).min();
    context.source.retain_after(oldest_point.unwrap_or_default());

    if let Some(saved) = resume_points.first()
        && let Ok(Some(time)) = first_write_after(context, *saved)
    {
        context.status.lock().caught_up_at = Some(instant_of(context, time));
    }
}

/// Finds the cursor, releases the log before the cursor, and initializes the archiver's status.
/// In that status, `caught_up_at` is the time before which all log has been archived.
async fn try_resume(
    context: &ArchiverContext,
    store: &Arc<str>,
) -> Result<ArchiveCursor, ArchiveError> {
    let objects = list_own_location(context, store).await?;
    let scan = ArchiveScan::read(&context.archive, objects).await?;

    let cursor = find_cursor(&scan.objects, store, &*context.source)?;
    context.source.retain_after(cursor.record.number);

    let comparison = HistoryComparison::compare(context, &scan, cursor.record).await?;
    // This lock holds the objects that the archive should contain, which are replaced below.
    let mut expected = context.expected.lock().await;

    let oldest_unarchived = oldest_unarchived_write(context, cursor);
    let mut status = context.status.lock();
    status.caught_up_at = Some(match oldest_unarchived {
        Some(time) => instant_of(context, time),
        None => Instant::now(),
    });

    job_health::clear(jobs::UPLOAD);
    status.archived = Some(cursor.record);
    status.log_problem = None;
    *expected = comparison.update_status(context, store, &scan, cursor.record, &mut status);

    // A base is a snapshot from which the latest state can be restored. Without a base, the writes
    // have been unprotected since the last point in time that can still be restored.
    if status.base.is_none()
        && let Some(time) = restorable_until(&scan, cursor.record)
    {
        status.no_base_since = Some(instant_of(context, time));
    }

    let location = context.archive.location();
    let store = &**store;
    let record = cursor.record.number;
    if scan.objects.is_empty() {
        tracing::info!(location, store, record, "starting a new archive");
    } else {
        tracing::info!(location, store, record, "resuming the archive");
    }
    Ok(cursor)
}

/// Lists the location and checks that this store may archive to it. The first startup writes an
/// empty object, `MARKER`, so a location without that object has been emptied or unmounted. For a
/// directory, this is an error. For a bucket, this writes the marker again and reports the
/// deletion.
async fn list_own_location(
    context: &ArchiverContext,
    store: &str,
) -> Result<Vec<ArchiveObject>, ArchiveError> {
    let archive = &context.archive;
    let objects = archive.list_merged().await?;
    let is_emptied = objects.is_empty() && !archive.exists(MARKER).await?;

    if is_emptied && archive.is_directory() {
        let advice = "mount its disk, or start a new archive by removing the ARCHIVE file from \
            the data directory and restarting";
        return Err(ArchiveError::Rejected(format!(
            "{} is empty, although this store has been archived there before; {advice}",
            archive.location()
        )));
    }
    reject_other_store(archive, &objects, &store_and_origin_names(store, &*context.source))?;

    if is_emptied {
        archive.put(MARKER.into(), Bytes::new()).await?;
        context.status.lock().report_deletion();
    }
    Ok(objects)
}

/// Returns the time from which the lag is measured. If it were measured from startup, a server that
/// restarts often would never report enough lag to trigger an alert.
fn oldest_unarchived_write(context: &ArchiverContext, cursor: ArchiveCursor) -> Option<Timestamp> {
    match first_write_after(context, cursor.record) {
        Ok(first_write) => first_write,
        // The log after the cursor is unreadable, so the last archived write is the best estimate.
        Err(_) => Some(cursor.position.stamp),
    }
}

/// Finds the history that contains `record`, and returns the latest time to which that history can
/// be restored. If no part of the history can be restored, returns the time at which it starts.
fn restorable_until(scan: &ArchiveScan, record: RecordId) -> Option<Timestamp> {
    let histories = histories(&scan.objects);
    let history = history_containing(&histories, record)?;

    match scan.restorable(history).last() {
        Some(range) => Some(range.to.stamp),
        None => history.objects().next().map(|first| first.lowest().stamp),
    }
}

/// Returns the timestamp of the first write after `record` in the local log, if there is one.
fn first_write_after(
    context: &ArchiverContext,
    record: RecordId,
) -> Result<Option<Timestamp>, EngineError> {
    let records = context.source.read_after(record, FIRST_WRITE_BYTES_MAX)?;
    Ok(records.iter().find_map(|record| Some(record.position?.stamp)))
}

/// Converts a timestamp from kvstore's clock to an `Instant` that is not in the future.
fn instant_of(context: &ArchiverContext, time: Timestamp) -> Instant {
    let micros = context.options.clock.now().as_micros().saturating_sub(time.as_micros());

    // A store that has never been written has the timestamp zero.
    let age = if time == Timestamp::ZERO {
        Duration::ZERO
    } else {
        Duration::from_micros(micros.max(0).cast_unsigned())
    };
    Instant::now().checked_sub(age).unwrap_or_else(Instant::now)
}
