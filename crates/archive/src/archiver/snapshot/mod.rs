//! Takes an archive snapshot. This uploads the storage engine's files (`checkpoint.rs`), waits
//! until the log is archived up to the same record, and finally writes the manifest.
//!
//! The order matters, because the snapshot exists as soon as its manifest does.

mod checkpoint;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use self::checkpoint::{UploadedSnapshot, canceled, upload_files_unless_disk_is_low};
use super::{context::ArchiverContext, status::BaseSnapshots};
use crate::{error::ArchiveError, manifest::SnapshotManifest, object::ArchiveObject};

/// The counters of the status before a checkpoint was created. The log uploader and operators keep
/// changing the counters during a snapshot, and the snapshot accounts only for these earlier
/// values. For example, a request that arrives during the upload still gets a snapshot of its own.
struct CountersAtStart {
    gaps: u64,
    log_bytes: u64,
    requests: u64,
}

pub(super) async fn take_snapshot(
    context: &Arc<ArchiverContext>,
    store: &Arc<str>,
    cancel: &CancellationToken,
) -> Result<(), ArchiveError> {
    // List the files first, because that fails fastest if the object store is unavailable.
    let stored = unless_canceled(cancel, context.archive.list_files()).await?;
    let at_start = {
        let status = context.status.lock();
        CountersAtStart {
            gaps: status.gaps,
            log_bytes: status.log_bytes,
            requests: status.snapshot_requests,
        }
    };

    // A claim lists the newly uploaded files until the manifest is written.
    let UploadedSnapshot { snapshot, manifest, claim } =
        upload_files_unless_disk_is_low(context, store, stored, cancel).await?;
    unless_canceled(cancel, wait_for_log(context, &snapshot, at_start.gaps)).await?;

    // A scan of the archive also holds the `expected` lock, so no scan runs during the publication.
    // A scan that began before the manifest existed would report an older snapshot as the newest.
    let _no_scan =
        cancel.run_until_cancelled(context.expected.lock()).await.ok_or_else(canceled)?;
    unless_canceled(cancel, publish(context, &snapshot, &manifest, claim)).await?;

    let bytes = manifest.bytes();
    tracing::info!(
        revision = snapshot.position.revision.0,
        files = manifest.files.len(),
        bytes,
        "archived a snapshot"
    );

    // This snapshot becomes the newest of the `BaseSnapshots` unless a gap occurs before it ends.
    // `since` remains the timestamp of the oldest base.
    let mut status = context.status.lock();
    if !status.has_gap_since(at_start.gaps) {
        let since = status.base.as_ref().map_or(snapshot.position.stamp, |base| base.since);
        status.set_base(Some(BaseSnapshots { newest: snapshot, bytes, since }));
        status.satisfied_requests = at_start.requests;
        status.log_bytes = status.log_bytes.saturating_sub(at_start.log_bytes);
    }
    Ok(())
}

async fn unless_canceled<T>(
    cancel: &CancellationToken,
    step: impl Future<Output = Result<T, ArchiveError>>,
) -> Result<T, ArchiveError> {
    cancel.run_until_cancelled(step).await.unwrap_or_else(|| Err(canceled()))
}

/// Waits until the log is archived up to the snapshot. `gaps` is the number of gap markers that the
/// session had written before the checkpoint. Fails if another gap has occurred since then.
async fn wait_for_log(
    context: &ArchiverContext,
    snapshot: &ArchiveObject,
    gaps: u64,
) -> Result<(), ArchiveError> {
    loop {
        {
            let mut status = context.status.lock();
            if status.has_gap_since(gaps) {
                return Err(ArchiveError::local(
                    "a gap occurred in the log while the snapshot was being taken",
                ));
            }
            if status.archived.is_some_and(|archived| archived.number >= snapshot.last.number) {
                return Ok(());
            }
            // This makes the log uploader start at once instead of at its next interval.
            status.awaited_record = snapshot.last.number;
        }

        context.tick().await;
    }
}

/// Writes the manifest, but first lists the archive and fails if any of the snapshot's files is
/// missing or has the wrong size.
async fn publish(
    context: &ArchiverContext,
    snapshot: &ArchiveObject,
    manifest: &SnapshotManifest,
    claim: Option<String>,
) -> Result<(), ArchiveError> {
    let stored = context.archive.list_files().await?;
    for file in &manifest.files {
        stored.verify(file)?;
    }

    context.archive.put(snapshot.to_string(), manifest.encode(snapshot)?.into()).await?;

    if let Some(claim) = claim {
        // If this fails, retention deletes the claim a day later.
        let _ = context.archive.delete(vec![claim]).await;
    }
    Ok(())
}
