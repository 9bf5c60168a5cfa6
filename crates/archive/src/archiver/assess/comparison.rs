//! Compares the histories in a scan of the archive with this store, and updates the archiver's
//! status from the result. That includes the [base
//! snapshots](crate::archiver::status::BaseSnapshots).
//!
//! The writes of another history are *missing* if this store lacks them, unless a point-in-time
//! restore deliberately abandoned them.

use std::{sync::Arc, time::Duration};

use kvstore_storage::RecordId;

use crate::{
    archiver::{
        context::ArchiverContext,
        expected::{ExpectedObjects, RestoreBase},
        status::{ArchiverStatus, BaseSnapshots},
    },
    divergence::{Ancestry, MissingWrites},
    error::ArchiveError,
    history::{ArchivedHistory, histories, history_containing},
    object::ArchiveObject,
    scan::ArchiveScan,
    shell::shell_quote,
};

/// The result of comparing the other histories in the archive with this store.
pub(crate) struct HistoryComparison {
    /// One entry for each history that has writes that this store lacks. The entry holds those
    /// writes and the history's last object.
    missing: Vec<(MissingWrites, ArchiveObject)>,
    /// The last record of each history that a point-in-time restore deliberately abandoned, and
    /// that is still in the archive.
    abandoned: Vec<RecordId>,
}

impl HistoryComparison {
    /// Compares the other histories with this store. `record` is this store's last archived record.
    pub(crate) async fn compare(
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

    pub(super) const fn has_missing_writes(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Updates the status from the scan. Returns the objects that later verifications
    /// (`verify/mod.rs`) should find in the archive.
    pub(crate) fn update_status(
        self,
        context: &ArchiverContext,
        store: &Arc<str>,
        scan: &ArchiveScan,
        record: RecordId,
        status: &mut ArchiverStatus,
    ) -> ExpectedObjects {
        let histories = histories(&scan.objects);
        let restore_base = match history_containing(&histories, record) {
            Some(history) => update_from_own_history(status, scan, history, record),
            None => {
                replace_base(status, None);
                status.loss = None;
                None
            }
        };

        status.abandoned = self.abandoned;
        update_missing_writes(context, status, &self.missing);

        let diverged = self.missing.iter().map(|(_, end)| end.to_string()).collect();
        ExpectedObjects::from_scan(scan, store, restore_base, record, diverged)
    }
}

/// Updates the status from the history that contains `record`, and returns its newest usable base.
fn update_from_own_history<'a>(
    status: &mut ArchiverStatus,
    scan: &ArchiveScan,
    history: &'a ArchivedHistory<'a>,
    record: RecordId,
) -> Option<RestoreBase<'a>> {
    let usable_bases: Vec<_> = history
        .base_snapshots_for(record.number)
        .filter(|base| scan.defect(base).is_none())
        .collect();

    let base = summarize_bases(scan, &usable_bases);
    if let Some(base) = &base {
        // The scan underestimates the size, so it must not lower the uploader's exact count.
        status.log_bytes = status.log_bytes.max(log_bytes_between(history, &base.newest, record));
    }
    replace_base(status, base);

    if let Some(period) = recorded_retention_period(scan, history) {
        status.recorded_retention_period = Some(period);
    }
    update_loss(status, scan.loss(history));

    let snapshot = usable_bases.last()?;
    Some(RestoreBase { history, snapshot })
}

/// Sets the base in the status. If the previous base is gone and there is no other, this also
/// reports that objects were deleted from the archive.
fn replace_base(status: &mut ArchiverStatus, base: Option<BaseSnapshots>) {
    let has_lost_base = status.base.is_some() && base.is_none();
    if has_lost_base {
        status.report_deletion();
    }
    status.set_base(base);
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
