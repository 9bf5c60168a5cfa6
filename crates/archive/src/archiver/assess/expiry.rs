//! Runs retention after a scan: finds the objects that have expired (`retention.rs`), and deletes
//! them from the archive.

use kvstore_storage::{RecordId, job_health};
use kvstore_types::Timestamp;

use crate::{
    archiver::{context::ArchiverContext, jobs},
    deletion,
    error::ArchiveError,
    history::{ArchivedHistory, histories, history_containing},
    limits::{CLOCK_TRUST_DELAY, DAY},
    object::ArchiveObject,
    object_set::ObjectSet,
    retention::{RetentionContext, expired},
    scan::ArchiveScan,
    time::minus,
};

/// Deletes the expired objects from the archive and removes them from `scan`. A deletion that fails
/// may still have deleted some objects, so all expired objects are removed from `scan` in that case
/// too.
pub(super) async fn delete_expired(
    context: &ArchiverContext,
    store: &str,
    record: RecordId,
    scan: &mut ArchiveScan,
) -> Result<(), ArchiveError> {
    let histories = histories(&scan.objects);
    let Some(own_history) = history_containing(&histories, record) else { return Ok(()) };
    let Some(now) = trusted_now(context, own_history) else { return Ok(()) };

    let stores = own_stores(context, store, scan);
    let retention = RetentionContext {
        record,
        stores: &stores,
        now,
        keep: context.retention_period(),
        is_intact: &|snapshot| scan.defect(snapshot).is_none(),
    };
    let expired = expired(&histories, &retention);

    // A claim lists the files of an unfinished snapshot (see `claim.rs`). The snapshot counts as
    // interrupted once its claim is a day old on both the object store's and kvstore's clock.
    let claimed_before = minus(own_history.written.min(now), DAY);
    let deleted = deletion::delete(&context.archive, scan, &expired, claimed_before).await;
    scan.objects = without(&scan.objects, &expired);

    let objects = deleted?;
    if objects > 0 {
        tracing::info!(objects, "deleted expired objects from the archive");
    }
    Ok(())
}

/// Returns the time that retention treats as the present, or `None` if no time can be trusted yet.
///
/// A machine may boot with a clock that is far ahead, which would make every object look expired.
/// This function therefore only returns the current time once the archiver has run for
/// `CLOCK_TRUST_DELAY`.
///
/// Before then, it takes an upload time from this store's history. The uploads of the last
/// `CLOCK_TRUST_DELAY` in that history may also have a wrong time, so it uses the latest upload
/// before them. This fallback lets a server that never runs for `CLOCK_TRUST_DELAY` still delete
/// the objects that had expired during its previous run.
fn trusted_now(context: &ArchiverContext, own_history: &ArchivedHistory<'_>) -> Option<Timestamp> {
    // If kvstore's clock and the system clock disagree, the earlier time expires fewer objects.
    let clock = &context.options.clock;
    let now = clock.now().min(clock.wall());
    if context.is_clock_trusted_at(clock.now()) {
        return Some(now);
    }

    let trusted_until = minus(own_history.written, CLOCK_TRUST_DELAY);
    let trusted_upload_times = own_history
        .objects()
        .map(|object| object.written)
        .filter(|written| *written <= trusted_until);
    trusted_upload_times.max().map(|written| written.min(now))
}

/// Returns a copy of `objects` without `removed`, whose references must point into `objects`.
fn without(objects: &[ArchiveObject], removed: &[&ArchiveObject]) -> Vec<ArchiveObject> {
    let removed: ObjectSet = removed.iter().copied().collect();
    objects.iter().filter(|object| !removed.contains(object)).cloned().collect()
}

/// Returns the name of this store and of the stores that it was restored from (its origins),
/// including the origins that only its manifests name.
fn own_stores(context: &ArchiverContext, store: &str, scan: &ArchiveScan) -> Vec<String> {
    let own_manifests = scan
        .objects
        .iter()
        .filter(|object| object.is_snapshot() && *object.store == *store)
        .filter_map(|object| scan.manifest(object));

    let recorded_origins = own_manifests.flat_map(|manifest| manifest.origins.clone());
    recorded_origins.chain(context.source.origins()).chain([store.to_owned()]).collect()
}

pub(super) fn report_retention(context: &ArchiverContext, deleted: Result<(), ArchiveError>) {
    job_health::record(jobs::RETENTION, &deleted);
    if let Err(error) = &deleted {
        tracing::error!(%error, "failed to delete expired objects from the archive");
    }

    context.status.lock().retention_problem =
        deleted.err().map(|error| format!("cannot delete expired objects: {error}"));
}
