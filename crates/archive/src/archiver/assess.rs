//! Scans the entire archive to update the health status, and optionally deletes expired objects.

use std::{collections::HashSet, ptr, sync::Arc};

use kvstore_storage::{RecordId, job_health};
use kvstore_types::Timestamp;

use super::{
    context::ArchiverContext,
    expected::ExpectedObjects,
    jobs,
    status::{ArchiverStatus, BaseSnapshots},
};
use crate::{
    divergence::{Ancestry, MissingWrites},
    error::ArchiveError,
    history::{ArchivedHistory, histories, minus},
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
    // archived record.
    let (archived, gaps) = {
        let status = context.status.lock();
        (status.archived, status.gaps)
    };
    let Some(record) = archived else { return Ok(()) };
    let mut scan =
        ArchiveScan::read(&context.archive, context.archive.list_merged().await?).await?;
    let comparison = HistoryComparison::compare(context, &scan, record).await?;
    job_health::clear(jobs::SCAN);

    if retention == RetentionMode::Run {
        let deleted = if comparison.missing.is_empty() {
            delete_expired(context, store, record, &mut scan).await
        } else {
            Ok(())
        };
        job_health::record(jobs::RETENTION, &deleted);
        if let Err(error) = &deleted {
            tracing::error!(%error, "failed to delete expired objects from the archive");
        }
        context.status.lock().retention_problem =
            deleted.err().map(|error| format!("cannot delete expired objects: {error}"));
    }

    let mut status = context.status.lock();
    if status.gaps == gaps && !status.has_open_gap {
        *expected = comparison.update_status(context, store, &scan, record, &mut status);
    }
    Ok(())
}

/// The result of comparing the other histories in the archive with this store.
pub(super) struct HistoryComparison {
    /// One entry for each history that has writes that this store lacks. The entry holds those
    /// writes and the history's last object.
    missing: Vec<(MissingWrites, ArchiveObject)>,
    /// The last record of each abandoned history that is still in the archive.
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
        let known: Vec<_> = scan.abandoned().chain(context.source.abandoned()).collect();
        let abandoned: Vec<_> = histories
            .iter()
            .map(|history| history.end.last)
            .filter(|end| known.contains(end))
            .collect();

        let own = histories.iter().find(|history| history.contains(record));
        let (ancestry, mut missing) =
            (Ancestry { history: own, record: record.number, abandoned: &abandoned }, Vec::new());
        for other in histories
            .iter()
            .filter(|history| history.end.last != record && !context.is_local(history.end.last))
        {
            missing.extend(
                ancestry
                    .missing_writes(&context.archive, other)
                    .await?
                    .map(|writes| (writes, other.end.clone())),
            );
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
        let own = histories.iter().find(|history| history.contains(record));
        let bases: Vec<_> = own
            .iter()
            .flat_map(|own| own.base_snapshots_for(record.number))
            .filter(|base| scan.defect(base).is_none())
            .collect();
        let manifest = bases.last().and_then(|newest| scan.manifest(newest));
        let base =
            bases.first().zip(bases.last()).zip(manifest).map(|((oldest, newest), manifest)| {
                BaseSnapshots {
                    newest: (*newest).clone(),
                    bytes: manifest.bytes(),
                    since: oldest.position.stamp,
                }
            });
        if base.is_none() && status.base.is_some() {
            status.report_deletion();
        }
        let newest_snapshot_record = base.as_ref().map_or(u64::MAX, |base| base.newest.last.number);
        let is_after_newest_snapshot = |object: &&ArchiveObject| {
            object.last.number > newest_snapshot_record && object.first() <= record.number
        };
        // A listing only shows the compressed sizes of log objects, so this sum underestimates the
        // size of the log. After a restart, the first snapshot that is triggered by the size of the
        // log may therefore be late.
        let log_bytes = own
            .iter()
            .flat_map(|own| own.objects())
            .filter(is_after_newest_snapshot)
            .map(|object| object.bytes)
            .sum();
        status.log_bytes = status.log_bytes.max(log_bytes);
        status.set_base(base);
        status.recorded_retention_period = own
            .and_then(|own| {
                own.snapshots()
                    .rev()
                    .find_map(|snapshot| scan.manifest(snapshot)?.retention_period())
            })
            .or(status.recorded_retention_period);
        status.abandoned = self.abandoned;
        status.loss = own.and_then(|own| scan.loss(own)).map(|loss| {
            tracing::error!(
                loss,
                "archive objects are missing; remove any bucket lifecycle rule that deletes \
                 objects by age, and run `kvstore check` to see what can still be restored"
            );
            format!(
                "some earlier points in time cannot be restored: {loss}; remove any bucket \
                 lifecycle rule that deletes objects by age"
            )
        });
        let descriptions: Vec<_> =
            self.missing.iter().map(|(writes, _)| describe(context, writes)).collect();
        let problem = Some(descriptions.join("; ")).filter(|problem| !problem.is_empty());
        if let Some(problem) = problem.as_ref().filter(|_| problem != status.missing_writes) {
            tracing::error!(
                problem,
                "the archive contains acknowledged writes that this server does not have"
            );
        }
        status.missing_writes = problem;
        let diverged = self.missing.iter().map(|(_, end)| end.to_string()).collect();
        ExpectedObjects::from_scan(
            scan,
            store,
            own.map(|own| (own, bases.last().copied())),
            record,
            diverged,
        )
    }
}

fn describe(context: &ArchiverContext, writes: &MissingWrites) -> String {
    let (location, history) = (shell_quote(context.archive.location()), writes.history);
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
    let Some(own) = histories.iter().find(|history| history.contains(record)) else {
        return Ok(());
    };
    let Some(now) = trusted_now(context, own) else { return Ok(()) };
    let own_manifests = scan
        .objects
        .iter()
        .filter(|object| object.is_snapshot() && *object.store == *store)
        .filter_map(|object| scan.manifest(object));
    let origins =
        own_manifests.flat_map(|manifest| manifest.origins.clone()).chain(context.source.origins());
    let stores: Vec<_> = origins.chain([store.to_owned()]).collect();
    let is_intact = |snapshot: &ArchiveObject| scan.defect(snapshot).is_none();
    let expired = expired(
        &histories,
        &RetentionContext {
            record,
            stores: &stores,
            now,
            keep: context.retention_period(),
            is_intact: &is_intact,
        },
    );
    let deleted = scan.delete(&context.archive, &expired, minus(own.written.min(now), DAY)).await;
    let expired: HashSet<_> =
        expired.into_iter().map(|object| ptr::from_ref(object).addr()).collect();
    scan.objects = scan
        .objects
        .iter()
        .filter(|object| !expired.contains(&ptr::from_ref(*object).addr()))
        .cloned()
        .collect();
    if let objects @ 1.. = deleted? {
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
/// Before then, it takes an upload time from this store's history, `own`. The uploads of the last
/// `CLOCK_TRUST_DELAY` in that history may also have a wrong time, so it uses the latest upload
/// before them. This fallback lets a server that never runs for `CLOCK_TRUST_DELAY` still delete
/// the objects that had expired during its previous run.
fn trusted_now(context: &ArchiverContext, own: &ArchivedHistory<'_>) -> Option<Timestamp> {
    let clock = &context.options.clock;
    let now = clock.now().min(clock.wall());
    if minus(clock.now(), CLOCK_TRUST_DELAY) >= context.started {
        return Some(now);
    }

    let trusted_upload_times = own
        .objects()
        .map(|object| object.written)
        .filter(|written| *written <= minus(own.written, CLOCK_TRUST_DELAY));
    trusted_upload_times.max().map(|written| written.min(now))
}
