//! Scans the entire archive to update the health status, and optionally runs retention. The
//! snapshot schedule and the periodic verification call `rescan`.

mod comparison;
mod expiry;

use std::sync::Arc;

use kvstore_storage::job_health;

pub(super) use self::comparison::HistoryComparison;
use self::expiry::{delete_expired, report_retention};
use super::{context::ArchiverContext, jobs};
use crate::{error::ArchiveError, scan::ArchiveScan};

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
    // archived record. The count in `gaps` reveals below whether another gap occurred during the
    // scan.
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
        let deleted = if comparison.has_missing_writes() {
            Ok(())
        } else {
            delete_expired(context, store, record, &mut scan).await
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
