//! Determines the record from which a new session resumes uploading. The data directory stores the
//! last archived record, but that information can be wrong: objects may have been deleted, another
//! node may have uploaded more log, or the data directory may have been rolled back. The content of
//! the archive therefore takes precedence.
//!
//! This module uses the following terms:
//!
//! - A *session* is one period of archiving, and its *cursor* is the last archived record.
//! - A *position* is the revision and the timestamp that the store has reached after a record.
//! - An *incarnation* is one run of the log writer. A *history* is one timeline of records, which
//!   can span several incarnations.
//! - The *origins* of a store are the stores that it was restored from.
//! - The *resume points* of a store are the saved upload progress, the last record at startup, and
//!   the record from which the store was restored.
//!
//! The candidates for the cursor are the resume points, and the last archived record of each
//! incarnation of the store and its origins. `find_cursor` picks the highest candidate that the
//! archive contains and that the local log continues from.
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

use super::{
    assess::HistoryComparison,
    backoff::ArchiverBackoff,
    context::{ArchiverContext, check_log_continues_from},
    jobs,
};
use crate::{
    archive::{ArchiveHandle, MARKER},
    error::ArchiveError,
    history::{histories, history_containing},
    object::ArchiveObject,
    restorable_range::format_time,
    scan::ArchiveScan,
};

/// The last archived record and the store position after it.
#[derive(Clone, Copy)]
pub(super) struct ArchiveCursor {
    pub(super) record: RecordId,
    pub(super) position: Position,
}

impl ArchiveCursor {
    pub(super) const fn after(object: &ArchiveObject) -> Self {
        Self { record: object.last, position: object.position }
    }
}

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

    // Measure the lag from the first unarchived write. If it were measured from startup, a server
    // that restarts often would never report enough lag to trigger an alert.
    let unarchived_since = match first_write_after(context, cursor.record) {
        Ok(first_write) => first_write,
        // The log after the cursor is unreadable, so the last archived write is the best estimate.
        Err(_) => Some(cursor.position.stamp),
    };
    let mut status = context.status.lock();
    status.caught_up_at =
        Some(unarchived_since.map_or_else(Instant::now, |time| instant_of(context, time)));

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

/// Rejects a non-empty location that contains no objects of this store or of a store that it was
/// restored from.
pub(super) fn reject_other_store(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
    names: &[String],
) -> Result<(), ArchiveError> {
    let Some(last_upload) = objects.iter().map(|object| object.written).max() else {
        return Ok(());
    };
    if objects.iter().any(|object| belongs_to(object, names)) {
        return Ok(());
    }

    Err(ArchiveError::OtherStore {
        location: archive.location().to_owned(),
        written: format_time(last_upload),
    })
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
    let (record, position) = source.last_applied();
    let log_end = ArchiveCursor { record, position };
    let incarnation_ends = incarnation_ends(objects, &store_and_origin_names(store, source));

    let mut candidates: Vec<_> =
        incarnation_ends.iter().copied().map(ArchiveCursor::after).collect();
    candidates.extend(resume_point_cursors(objects, source));
    candidates.sort_by_key(|cursor| Reverse(cursor.record.number));

    for cursor in candidates {
        match check_log_continues_from(source, cursor.record) {
            Ok(()) => return Ok(cursor),
            Err(EngineError::Purged | EngineError::Corrupt(_)) => {}
            Err(error) => return Err(ArchiveError::local(error)),
        }
    }

    // The local log continues from none of the candidates, so choose the record after which the gap
    // starts.
    let before_gap = last_object_before_gap(objects, &incarnation_ends, source, log_end.record);
    Ok(before_gap.map_or(log_end, ArchiveCursor::after))
}

/// Returns the last object of each incarnation (one run of a log writer) of the stores in `names`.
fn incarnation_ends<'a>(objects: &'a [ArchiveObject], names: &[String]) -> Vec<&'a ArchiveObject> {
    let mut ends: BTreeMap<u64, &ArchiveObject> = BTreeMap::new();
    for object in objects.iter().filter(|object| belongs_to(object, names)) {
        let latest = ends.entry(object.last.incarnation).or_insert(object);
        if object.last.number > latest.last.number {
            *latest = object;
        }
    }

    ends.into_values().collect()
}

/// Returns a cursor for each of the store's resume points that the archive contains. A resume point
/// is only a record ID, but a cursor also needs a position. This uses the position in the name of
/// the object that contains the resume point.
///
/// That position belongs to the object's last record, so it is approximate for a resume point in
/// the middle of the object. In a cluster, such a record may have no position at all, but a
/// cluster's resume point is always the last record of an object.
fn resume_point_cursors(
    objects: &[ArchiveObject],
    source: &dyn ArchiveSource,
) -> impl Iterator<Item = ArchiveCursor> {
    source.resume_points().into_iter().filter_map(move |record| {
        let covering = objects.iter().filter(|object| object.covers(record));
        let object = covering.min_by_key(|object| object.last.number)?;
        Some(ArchiveCursor { record, position: object.position })
    })
}

/// Returns the most recently uploaded object that this store contains and that ends before
/// `log_end`.
///
/// Objects of an origin store only qualify up to the restore point. For example, if this store was
/// restored at record 100 and its origin wrote on until record 120, a gap marker after record 120
/// would wrongly imply that this store contains records 101 to 120.
fn last_object_before_gap<'a>(
    objects: &'a [ArchiveObject],
    incarnation_ends: &[&'a ArchiveObject],
    source: &dyn ArchiveSource,
    log_end: RecordId,
) -> Option<&'a ArchiveObject> {
    // `inherited_until` gives the restore point for an origin store, and `None` if none is known,
    // as for this store's own name.
    let own_ends = incarnation_ends
        .iter()
        .copied()
        .filter(|object| source.inherited_until(&object.store).is_none());
    let inherited = objects.iter().filter(|object| {
        source.inherited_until(&object.store).is_some_and(|last| object.last.number <= last)
    });

    own_ends
        .chain(inherited)
        .filter(|object| object.last.number < log_end.number)
        .max_by_key(|object| (object.written, object.last.number))
}
