//! Scans the entire archive to update the health status, and optionally deletes expired objects.
//!
//! A *history* is one timeline of revisions (see `history.rs`). An archive has several histories if
//! a store was cloned, rolled back or restored to an earlier point in time.
//!
//! `rescan` has four steps:
//!
//! 1. List the archive and read the snapshot manifests.
//! 2. Compare each other history with this store. Its writes are *missing* if this store lacks
//!    them, unless a point-in-time restore deliberately *abandoned* them.
//! 3. If requested, run *retention*, which deletes expired objects, unless writes are missing.
//! 4. Update the status. This includes the *base* snapshots, from which the log can be replayed up
//!    to the last archived record, and any *loss*, which is an object that has disappeared.

use std::{collections::HashSet, ptr, sync::Arc, time::Duration};

use kvstore_storage::{RecordId, job_health};
use kvstore_types::Timestamp;

use super::{
    context::ArchiverContext,
    expected::{ExpectedObjects, RestoreBase},
    jobs,
    status::{ArchiverStatus, BaseSnapshots},
};
use crate::{
    divergence::{Ancestry, MissingWrites},
    error::ArchiveError,
    history::{ArchivedHistory, histories, history_containing, minus},
    limits::{CLOCK_TRUST_DELAY, DAY},
    object::ArchiveObject,
    retention::{RetentionContext, expired},
    scan::ArchiveScan,
    shell::shell_quote,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RetentionMode {
    Run,
    Skip,
}

/// Scans the archive and updates the health status. A failed deletion is reported in the health
/// status but does not fail the scan.
pub(super) async fn rescan(
    context: &ArchiverContext,
    store: &Arc<str>,
    retention: RetentionMode,
) -> Result<(), ArchiveError> {
    let mut expected = context.expected.lock().await;

    // Read the status before listing, so that the listing is guaranteed to contain the last
    // archived record. `gaps` counts the *gaps* so far, which are ranges of records that the
    // archived log lacks. The count reveals below whether another gap occurred during the scan.
    let (archived, gaps_at_start) = {
        let status = context.status.lock();
        (status.archived, status.gaps)
    };
    // No record is known until the session has listed the archive for the first time.
    let Some(record) = archived else { return Ok(()) };

    let objects = context.archive.list_merged().await?;
    let mut scan = ArchiveScan::read(&context.archive, objects).await?;
    let comparison = HistoryComparison::compare(context, &scan, record).await?;
    job_health::clear(jobs::SCAN);

    if retention == RetentionMode::Run {
        // Delete nothing while the archive has writes that this store lacks, because an operator
        // may still want to recover those writes.
        let deleted = if comparison.missing.is_empty() {
            delete_expired(context, store, record, &mut scan).await
        } else {
            Ok(())
        };
        report_retention(context, deleted);
    }

    // After a new gap in the archived log, the scanned snapshots no longer lead to the latest
    // state.
    let mut status = context.status.lock();
    if !status.has_gap_since(gaps_at_start) {
        *expected = comparison.update_status(context, store, &scan, record, &mut status);
    }
    Ok(())
}

/// The result of comparing the other histories in the archive with this store.
pub(super) struct HistoryComparison {
    /// One entry for each history that has writes that this store lacks. The entry holds those
    /// writes and the history's last object.
    missing: Vec<(MissingWrites, ArchiveObject)>,
    /// The last record of each history that a point-in-time restore deliberately abandoned, and
    /// that is still in the archive.
    abandoned: Vec<RecordId>,
}

impl HistoryComparison {
    /// Compares the other histories with this store. `record` is this store's last archived record.
    pub(super) async fn compare(
        context: &ArchiverContext,
        scan: &ArchiveScan,
        record: RecordId,
    ) -> Result<Self, ArchiveError> {
        let histories = histories(&scan.objects);
        let ever_abandoned: Vec<_> = scan.abandoned().chain(context.source.abandoned()).collect();
        let abandoned: Vec<_> = histories
            .iter()
            .map(|history| history.end.last)
            .filter(|end| ever_abandoned.contains(end))
            .collect();

        let ancestry = Ancestry {
            history: history_containing(&histories, record),
            record: record.number,
            abandoned: &abandoned,
        };

        let mut missing = Vec::new();
        for other in &histories {
            // If this store contains a history's last record, it lacks none of that history.
            if other.end.last == record || context.is_local(other.end.last) {
                continue;
            }
            if let Some(writes) = ancestry.missing_writes(&context.archive, other).await? {
                missing.push((writes, other.end.clone()));
            }
        }

        Ok(Self { missing, abandoned })
    }

    /// Updates the status from the scan. Returns the objects that later verifications (`verify.rs`)
    /// should find in the archive.
    pub(super) fn update_status(
        self,
        context: &ArchiverContext,
        store: &Arc<str>,
        scan: &ArchiveScan,
        record: RecordId,
        status: &mut ArchiverStatus,
    ) -> ExpectedObjects {
        let histories = histories(&scan.objects);
        let own_history = history_containing(&histories, record);
        let usable_bases: Vec<_> = own_history
            .iter()
            .flat_map(|history| history.base_snapshots_for(record.number))
            .filter(|base| scan.defect(base).is_none())
            .collect();

        let base = summarize_bases(scan, &usable_bases);
        let has_lost_base = status.base.is_some() && base.is_none();
        if has_lost_base {
            status.report_deletion();
        }
        if let (Some(history), Some(base)) = (own_history, &base) {
            // The scan underestimates the size, so it must not lower the uploader's exact count.
            let log_bytes = log_bytes_between(history, &base.newest, record);
            status.log_bytes = status.log_bytes.max(log_bytes);
        }
        status.set_base(base);

        if let Some(period) =
            own_history.and_then(|history| recorded_retention_period(scan, history))
        {
            status.recorded_retention_period = Some(period);
        }
        status.abandoned = self.abandoned;
        update_loss(status, own_history.and_then(|history| scan.loss(history)));
        update_missing_writes(context, status, &self.missing);

        let restore_base = match (own_history, usable_bases.last()) {
            (Some(history), Some(snapshot)) => Some(RestoreBase { history, snapshot }),
            _ => None,
        };
        let diverged = self.missing.iter().map(|(_, end)| end.to_string()).collect();
        ExpectedObjects::from_scan(scan, store, restore_base, record, diverged)
    }
}

fn report_retention(context: &ArchiverContext, deleted: Result<(), ArchiveError>) {
    job_health::record(jobs::RETENTION, &deleted);
    if let Err(error) = &deleted {
        tracing::error!(%error, "failed to delete expired objects from the archive");
    }

    context.status.lock().retention_problem =
        deleted.err().map(|error| format!("cannot delete expired objects: {error}"));
}

/// Summarizes the usable base snapshots, which must be ordered oldest first.
fn summarize_bases(scan: &ArchiveScan, bases: &[&ArchiveObject]) -> Option<BaseSnapshots> {
    let oldest = *bases.first()?;
    let newest = *bases.last()?;
    let manifest = scan.manifest(newest)?;
    Some(BaseSnapshots {
        newest: newest.clone(),
        bytes: manifest.bytes(),
        since: oldest.position.stamp,
    })
}

/// Returns the size of the archived log after `snapshot` and up to `record`.
///
/// A listing only shows the compressed sizes of log objects, so this sum underestimates the size of
/// the log. After a restart, the first snapshot that is triggered by the size of the log may
/// therefore be late.
fn log_bytes_between(
    history: &ArchivedHistory<'_>,
    snapshot: &ArchiveObject,
    record: RecordId,
) -> u64 {
    history
        .objects()
        .filter(|object| {
            object.last.number > snapshot.last.number && object.first() <= record.number
        })
        .map(|object| object.bytes)
        .sum()
}

/// Returns the retention period in the newest manifest that records one.
fn recorded_retention_period(
    scan: &ArchiveScan,
    history: &ArchivedHistory<'_>,
) -> Option<Duration> {
    history.snapshots().rev().find_map(|snapshot| scan.manifest(snapshot)?.retention_period())
}

fn update_loss(status: &mut ArchiverStatus, loss: Option<String>) {
    let Some(loss) = loss else {
        status.loss = None;
        return;
    };

    tracing::error!(
        loss,
        "archive objects are missing; remove any bucket lifecycle rule that deletes objects by \
         age, and run `kvstore check` to see what can still be restored"
    );
    status.loss = Some(format!(
        "some earlier points in time cannot be restored: {loss}; remove any bucket lifecycle rule \
         that deletes objects by age"
    ));
}

/// Records the archived writes that this store lacks, and logs them if they have changed.
fn update_missing_writes(
    context: &ArchiverContext,
    status: &mut ArchiverStatus,
    missing: &[(MissingWrites, ArchiveObject)],
) {
    if missing.is_empty() {
        status.missing_writes = None;
        return;
    }

    let descriptions: Vec<_> =
        missing.iter().map(|(writes, _)| describe(context, writes)).collect();
    let problem = descriptions.join("; ");
    if status.missing_writes.as_ref() != Some(&problem) {
        tracing::error!(
            problem,
            "the archive contains acknowledged writes that this server does not have"
        );
    }
    status.missing_writes = Some(problem);
}

fn describe(context: &ArchiverContext, writes: &MissingWrites) -> String {
    let location = shell_quote(context.archive.location());
    let history = writes.history;

    format!(
        "the archive contains writes that this server does not have: {writes}. This data \
         directory is stale, or a second server has used the same location. If another server \
         writes history {history}, stop it first. To recover the writes, run `kvstore restore \
         {location} --history {history} --data-dir NEW_DIR`. Until you run `kvstore archive \
         discard {location} --history {history}`, nothing is deleted from the archive"
    )
}

/// Deletes the expired objects from the archive and removes them from `scan`. A deletion that fails
/// may still have deleted some objects, so all expired objects are removed from `scan` in that case
/// too.
async fn delete_expired(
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
    let deleted = scan.delete(&context.archive, &expired, claimed_before).await;
    scan.objects = without(&scan.objects, &expired);

    let objects = deleted?;
    if objects > 0 {
        tracing::info!(objects, "deleted expired objects from the archive");
    }
    Ok(())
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

/// Returns a copy of `objects` without `removed`, whose references must point into `objects`.
fn without(objects: &[ArchiveObject], removed: &[&ArchiveObject]) -> Vec<ArchiveObject> {
    let removed: HashSet<_> = removed.iter().copied().map(ptr::from_ref).collect();
    objects.iter().filter(|object| !removed.contains(&ptr::from_ref(*object))).cloned().collect()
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
