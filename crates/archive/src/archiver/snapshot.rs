//! Takes an archive snapshot. This creates a checkpoint, checks it for corruption, uploads the
//! files that the archive lacks, waits until the log is archived up to the checkpoint, and finally
//! writes the manifest.
//!
//! A *checkpoint* is a local copy of the storage engine's files at one log record. The *manifest*
//! lists those files, and the snapshot exists only once its manifest does. A *gap* is a range of
//! log records that could not be archived.
//!
//! Files are named after their content hash, and every file is hashed again for every snapshot. An
//! SST file that has changed on disk is therefore stored under a new name.

use std::{path::Path, pin::pin, sync::Arc};

use kvstore_storage::{
    CheckFinding, LogCheckpoint,
    background::{IoThrottle, first_finding, run_in_background_thread},
};
use kvstore_types::Timestamp;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::{
    context::ArchiverContext,
    status::BaseSnapshots,
    upload::{hash_file, upload_file},
};
use crate::{
    archive::StoredFiles,
    claim,
    error::ArchiveError,
    limits::{READ_BYTES_PER_SECOND, UPLOAD_BYTES_PER_SECOND},
    manifest::{ManifestFile, SnapshotManifest},
    object::{ArchiveObject, ObjectKind},
};

/// A snapshot whose files have been uploaded, but whose manifest has not.
struct UploadedSnapshot {
    snapshot: ArchiveObject,
    manifest: SnapshotManifest,
    /// The path of the claim that lists the newly uploaded files until the manifest is written.
    claim: Option<String>,
}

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
    let stored =
        cancel.run_until_cancelled(context.archive.list_files()).await.ok_or_else(canceled)??;
    let at_start = {
        let status = context.status.lock();
        CountersAtStart {
            gaps: status.gaps,
            log_bytes: status.log_bytes,
            requests: status.snapshot_requests,
        }
    };

    let UploadedSnapshot { snapshot, manifest, claim } =
        upload_files_unless_disk_is_low(context, store, stored, cancel).await?;
    let log_archived = wait_for_log(context, &snapshot, at_start.gaps);
    cancel.run_until_cancelled(log_archived).await.ok_or_else(canceled)??;

    // A scan of the archive also holds the `expected` lock, so no scan runs during the publication.
    // A scan that began before the manifest existed would report an older snapshot as the newest.
    let _no_scan =
        cancel.run_until_cancelled(context.expected.lock()).await.ok_or_else(canceled)?;
    let published = publish(context, &snapshot, &manifest, claim);
    cancel.run_until_cancelled(published).await.ok_or_else(canceled)??;

    let bytes = manifest.bytes();
    tracing::info!(
        revision = snapshot.position.revision.0,
        files = manifest.files.len(),
        bytes,
        "archived a snapshot"
    );

    // A *base* is a snapshot after which the archived log has no gap, so the latest state can be
    // restored from it. This snapshot becomes the newest base unless a gap has occurred meanwhile.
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

/// Uploads the files of a checkpoint, but aborts if free disk space falls to
/// `--free-space-floor-mb`. Aborting frees space, because the checkpoint keeps SST files on disk
/// even after compaction has replaced them.
async fn upload_files_unless_disk_is_low(
    context: &Arc<ArchiverContext>,
    store: &Arc<str>,
    stored: StoredFiles,
    cancel: &CancellationToken,
) -> Result<UploadedSnapshot, ArchiveError> {
    let stop = cancel.child_token();
    let thread_context = Arc::clone(context);
    let thread_store = Arc::clone(store);
    let thread_stop = stop.clone();
    let mut work = pin!(run_in_background_thread("archive-snapshot", move || upload_files(
        &thread_context,
        &thread_store,
        &stored,
        &thread_stop
    )));

    loop {
        tokio::select! {
            done = &mut work => return done.ok_or_else(canceled)?,
            () = context.tick() => if context.source.is_low_on_space() {
                stop.cancel();
                work.await;
                return Err(ArchiveError::local("the snapshot was postponed because free disk \
                    space has reached --free-space-floor-mb; free up some space"));
            }
        }
    }
}

/// Creates a checkpoint, checks it and uploads its new files. This blocks the calling thread.
fn upload_files(
    context: &ArchiverContext,
    store: &Arc<str>,
    stored: &StoredFiles,
    stop: &CancellationToken,
) -> Result<UploadedSnapshot, ArchiveError> {
    let taken_at = context.options.clock.wall();
    let LogCheckpoint { checkpoint, last, mut position } =
        context.source.checkpoint().map_err(ArchiveError::local)?;
    if position.stamp == Timestamp::ZERO {
        // A store that has never been written has no timestamp, so use the time of the snapshot.
        position.stamp = taken_at;
    }

    let mut throttle = IoThrottle::new(READ_BYTES_PER_SECOND, stop.clone());
    check_checkpoint(context, checkpoint.path(), &mut throttle)?;
    let files: Vec<_> = checkpoint
        .files()
        .iter()
        .map(|file| hash_file(checkpoint.path(), file, &mut throttle))
        .collect::<Result<_, _>>()?;

    let new_files: Vec<_> = files.iter().filter(|file| stored.verify(file).is_err()).collect();
    let claim = claim_and_upload(context, checkpoint.path(), &new_files, stop)?;

    // The manifest names the stores from which this store was created (its origins), and the last
    // record of each history that a point-in-time restore has abandoned. Every manifest repeats the
    // abandoned records, so that they survive the deletion of older manifests.
    let abandoned = context.status.lock().abandoned.clone();
    let manifest = SnapshotManifest::new(
        context.source.origins(),
        &abandoned,
        context.retention_period(),
        files,
    );
    let snapshot =
        ArchiveObject::new(store, ObjectKind::Snapshot { taken: taken_at }, last, position);
    Ok(UploadedSnapshot { snapshot, manifest, claim })
}

/// Fails if the checkpoint in `dir` is corrupt. This blocks the calling thread.
fn check_checkpoint(
    context: &ArchiverContext,
    dir: &Path,
    throttle: &mut IoThrottle,
) -> Result<(), ArchiveError> {
    let finding = first_finding(context.options.check_database, dir, throttle);
    if throttle.is_cancelled() {
        return Err(canceled());
    }
    let Some(CheckFinding { location, description, .. }) = finding else { return Ok(()) };

    let advice = "Check the data disk (dmesg) and restore the archive into a new directory. Keep \
        the current directory, because it contains the writes that are not archived";
    Err(ArchiveError::Local(format!(
        "cannot take a snapshot because the store is corrupt: {location}: {description}. {advice}"
    )))
}

/// Uploads these files of the checkpoint in `dir`. Before that, it writes a claim, which lets
/// retention find the files if the snapshot is interrupted (see `claim.rs`). Returns the path of
/// the claim. This blocks the calling thread.
fn claim_and_upload(
    context: &ArchiverContext,
    dir: &Path,
    files: &[&ManifestFile],
    stop: &CancellationToken,
) -> Result<Option<String>, ArchiveError> {
    let runtime = Handle::current();
    let mut throttle = IoThrottle::new(UPLOAD_BYTES_PER_SECOND, stop.clone());

    let hashes = files.iter().map(|file| file.blake3.clone()).collect();
    let claimed =
        runtime.block_on(stop.run_until_cancelled(claim::write(&context.archive, &hashes)));
    let claim = claimed.ok_or_else(canceled)??;

    for file in files {
        runtime.block_on(upload_file(context, dir, file, &mut throttle, stop))?;
    }
    Ok(claim)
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

fn canceled() -> ArchiveError {
    ArchiveError::local("the snapshot was canceled")
}
