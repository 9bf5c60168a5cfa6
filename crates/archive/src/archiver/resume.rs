//! Determines the record from which a new session resumes uploading. The data directory stores the
//! last archived record, but that information can be wrong: objects may have been deleted, another
//! node may have uploaded more log, or the data directory may have been rolled back. The content of
//! the archive therefore takes precedence.
//!
//! No log is uploaded until the location has been listed, which takes one request per 1,000 objects
//! (about 70 requests for a busy week). After a startup or a leader change, the lag can therefore
//! exceed `--archive-every`. The reported lag (`behind_seconds`) includes the time spent listing.
//! On a new leader, the reported lag is an estimate until the listing completes.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::{ArchiveSource, EngineError, Position, RecordId, job_health};
use kvstore_types::Timestamp;

use super::{assess::HistoryComparison, backoff::ArchiverBackoff, context::ArchiverContext, jobs};
use crate::{
    archive::{ArchiveHandle, MARKER},
    error::ArchiveError,
    history::histories,
    object::ArchiveObject,
    restorable_range::format_time,
    scan::ArchiveScan,
};

/// The last archived record and the store position after it.
pub(super) type ArchiveCursor = (RecordId, Position);

/// The amount of log to read when looking for the timestamp of the first unarchived write.
const FIRST_WRITE_BYTES_MAX: u64 = 4 << 10;

/// Scans the archive, retrying until it succeeds, and returns the cursor to resume from.
pub(super) async fn resume(context: &ArchiverContext, store: &Arc<str>) -> ArchiveCursor {
    // Until the object store responds, rely on the upload progress saved in the data directory.
    let points = context.source.resume_points();
    context.source.retain_after(points.iter().map(|point| point.number).min().unwrap_or_default());
    if let Some(time) = points.first().and_then(|saved| first_write_after(context, *saved).ok()?) {
        context.status.lock().caught_up_at = Some(instant_of(context, time));
    }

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

async fn try_resume(
    context: &ArchiverContext,
    store: &Arc<str>,
) -> Result<ArchiveCursor, ArchiveError> {
    let (archive, source) = (&context.archive, &*context.source);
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
    reject_other_store(archive, &objects, &store_and_origin_names(store, source))?;
    if is_emptied {
        archive.put(MARKER.into(), Bytes::new()).await?;
        context.status.lock().report_deletion();
    }
    let scan = ArchiveScan::read(archive, objects).await?;
    let cursor = find_cursor(&scan.objects, store, source)?;
    source.retain_after(cursor.0.number);
    let comparison = HistoryComparison::compare(context, &scan, cursor.0).await?;
    let mut expected = context.expected.lock().await;
    // Measure the lag from the first unarchived write. If it were measured from startup, a server
    // that restarts often would never report enough lag to trigger an alert.
    let unarchived_since = first_write_after(context, cursor.0).unwrap_or(Some(cursor.1.stamp));
    let mut status = context.status.lock();
    status.caught_up_at =
        Some(unarchived_since.map_or_else(Instant::now, |time| instant_of(context, time)));
    job_health::clear(jobs::UPLOAD);
    (status.archived, status.log_problem) = (Some(cursor.0), None);
    *expected = comparison.update_status(context, store, &scan, cursor.0, &mut status);
    if let Some(time) = restorable_until(&scan, cursor.0).filter(|_| status.base.is_none()) {
        status.no_base_since = Some(instant_of(context, time));
    }
    let store = &**store;
    if scan.objects.is_empty() {
        tracing::info!(
            location = archive.location(),
            store,
            record = cursor.0.number,
            "starting a new archive"
        );
    } else {
        tracing::info!(
            location = archive.location(),
            store,
            record = cursor.0.number,
            "resuming the archive"
        );
    }
    Ok(cursor)
}

/// Finds the history that contains `record`, and returns the latest time to which that history can
/// be restored. If no part of the history can be restored, returns the time at which it starts.
fn restorable_until(scan: &ArchiveScan, record: RecordId) -> Option<Timestamp> {
    let histories = histories(&scan.objects);
    let own = histories.iter().find(|history| history.contains(record))?;
    let last = scan.restorable(own).pop().map(|span| span.to);
    Some(last.or_else(|| own.objects().next().map(ArchiveObject::lowest))?.stamp)
}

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
    let age = Duration::from_micros(if time == Timestamp::ZERO {
        0
    } else {
        micros.try_into().unwrap_or_default()
    });
    Instant::now().checked_sub(age).unwrap_or_else(Instant::now)
}

/// Rejects a non-empty location that contains no objects of this store or of a store that it was
/// restored from.
pub(super) fn reject_other_store(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
    names: &[String],
) -> Result<(), ArchiveError> {
    match objects.iter().map(|object| object.written).max() {
        Some(written) if !objects.iter().any(|object| belongs_to(object, names)) => {
            Err(ArchiveError::OtherStore {
                location: archive.location().to_owned(),
                written: format_time(written),
            })
        }
        _ => Ok(()),
    }
}

/// Returns the name of this store and of the stores that it was restored from.
pub(super) fn store_and_origin_names(store: &str, source: &dyn ArchiveSource) -> Vec<String> {
    source.origins().into_iter().chain([store.to_owned()]).collect()
}

fn belongs_to(object: &ArchiveObject, names: &[String]) -> bool {
    names.iter().any(|name| *object.store == **name)
}

/// Returns the record after which uploading resumes. This is the first of the following that
/// exists:
///
/// 1. The last record that is in both the archive and the local log.
/// 2. The last record that this store archived earlier. The local log no longer continues from that
///    record, so the uploader will write a gap marker after it.
/// 3. The end of the local log, if this store has not archived any record.
fn find_cursor(
    objects: &[ArchiveObject],
    store: &str,
    source: &dyn ArchiveSource,
) -> Result<ArchiveCursor, ArchiveError> {
    let (end, names) = (source.last_applied(), store_and_origin_names(store, source));
    let mut incarnation_ends: BTreeMap<u64, &ArchiveObject> = BTreeMap::new();
    for object in objects.iter().filter(|object| belongs_to(object, &names)) {
        let latest = incarnation_ends.entry(object.last.incarnation).or_insert(object);
        if object.last.number > latest.last.number {
            *latest = object;
        }
    }
    // The store's resume points are candidates too. A resume point is only a record ID, but a
    // cursor also needs a position. Use the position in the name of the object that contains the
    // resume point.
    //
    // That position belongs to the object's last record, so it is approximate for a resume point in
    // the middle of the object. In a cluster, such a record may have no position at all, but a
    // cluster's resume point is always the last record of an object.
    let object_containing = |point: RecordId| {
        objects.iter().filter(|object| object.covers(point)).min_by_key(|object| object.last.number)
    };
    let points: Vec<_> = source
        .resume_points()
        .into_iter()
        .filter_map(|point| Some((point, object_containing(point)?.position)))
        .collect();
    let mut cursors: Vec<ArchiveCursor> = incarnation_ends
        .values()
        .map(|object| (object.last, object.position))
        .chain(points)
        .collect();
    cursors.sort_by_key(|(record, _)| Reverse(record.number));
    for cursor in &cursors {
        match source.read_after(cursor.0, 0) {
            Ok(_) => return Ok(*cursor),
            Err(EngineError::Purged | EngineError::Corrupt(_)) => {}
            Err(error) => return Err(ArchiveError::local(error)),
        }
    }

    // The local log continues from none of the candidates, so choose the record after which the gap
    // starts. Objects of an origin store only qualify up to the restore point. For example, if this
    // store was restored at record 100 and its origin wrote on until record 120, a gap marker after
    // record 120 would wrongly imply that this store contains records 101 to 120.
    let is_inherited = |object: &&ArchiveObject| {
        source.inherited_until(&object.store).is_some_and(|last| object.last.number <= last)
    };
    let other_ends = incarnation_ends
        .values()
        .copied()
        .filter(|object| source.inherited_until(&object.store).is_none());
    let before_end = other_ends
        .chain(objects.iter().filter(is_inherited))
        .filter(|object| object.last.number < end.0.number);
    Ok(before_end
        .max_by_key(|object| (object.written, object.last.number))
        .map_or(end, |object| (object.last, object.position)))
}
