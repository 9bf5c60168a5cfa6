//! Creates a *checkpoint*, which is a local copy of the storage engine's files at one log record,
//! checks it for corruption, and uploads the files that the archive lacks.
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

use crate::{
    archive::StoredFiles,
    archiver::{
        context::ArchiverContext,
        upload::{hash_file, upload_file},
    },
    claim,
    error::ArchiveError,
    limits::{READ_BYTES_PER_SECOND, UPLOAD_BYTES_PER_SECOND},
    manifest::{ManifestFile, SnapshotManifest},
    object::{ArchiveObject, ObjectKind},
};

/// A snapshot whose files have been uploaded, but whose manifest has not.
pub(super) struct UploadedSnapshot {
    pub(super) snapshot: ArchiveObject,
    pub(super) manifest: SnapshotManifest,
    /// The path of the claim that lists the newly uploaded files until the manifest is written.
    pub(super) claim: Option<String>,
}

/// Uploads the files of a checkpoint, but aborts if free disk space falls to
/// `--free-space-floor-mb`. Aborting frees space, because the checkpoint keeps SST files on disk
/// even after compaction has replaced them.
pub(super) async fn upload_files_unless_disk_is_low(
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

pub(super) fn canceled() -> ArchiveError {
    ArchiveError::local("the snapshot was canceled")
}
