//! Takes an archive snapshot. This creates a checkpoint, checks it for corruption, uploads the
//! files that the archive lacks, waits until the log is archived up to the checkpoint, and finally
//! writes the manifest.
//!
//! Files are named after their content hash, and every file is hashed again for every snapshot. An
//! SST file that has changed on disk is therefore stored under a new name.

use std::{pin::pin, sync::Arc};

use kvstore_storage::{
    CheckFinding,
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
    manifest::SnapshotManifest,
    object::{ArchiveObject, ObjectKind},
};

const CANCELED: &str = "the snapshot was canceled";

/// A snapshot whose files have been uploaded, but whose manifest has not.
struct UploadedSnapshot {
    snapshot: ArchiveObject,
    manifest: SnapshotManifest,
    /// The path of the claim that lists the newly uploaded files until the manifest is written.
    claim: Option<String>,
}

pub(super) async fn take_snapshot(
    context: &Arc<ArchiverContext>,
    store: &Arc<str>,
    cancel: &CancellationToken,
) -> Result<(), ArchiveError> {
    let canceled = || ArchiveError::local(CANCELED);
    // List the files first, because that fails fastest if the object store is unavailable.
    let stored =
        cancel.run_until_cancelled(context.archive.list_files()).await.ok_or_else(canceled)??;
    let (gaps, log_bytes, requests) = {
        let status = context.status.lock();
        (status.gaps, status.log_bytes, status.snapshot_requests)
    };

    let UploadedSnapshot { snapshot, manifest, claim } =
        upload_files_unless_disk_is_low(context, store, stored, cancel).await?;
    cancel
        .run_until_cancelled(wait_for_log(context, &snapshot, gaps))
        .await
        .ok_or_else(canceled)??;
    // Block scans while publishing, because a scan that began before the manifest existed would
    // report an older snapshot as the newest one.
    let _no_scan =
        cancel.run_until_cancelled(context.expected.lock()).await.ok_or_else(canceled)?;
    cancel
        .run_until_cancelled(publish(context, &snapshot, &manifest, claim))
        .await
        .ok_or_else(canceled)??;
    let bytes = manifest.bytes();
    tracing::info!(
        revision = snapshot.position.revision.0,
        files = manifest.files.len(),
        bytes,
        "archived a snapshot"
    );

    let mut status = context.status.lock();
    if status.gaps == gaps && !status.has_open_gap {
        let since = status.base.as_ref().map_or(snapshot.position.stamp, |base| base.since);
        status.set_base(Some(BaseSnapshots { newest: snapshot, bytes, since }));
        status.satisfied_requests = requests;
        status.log_bytes = status.log_bytes.saturating_sub(log_bytes);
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
    let (thread_context, thread_store, thread_stop) =
        (Arc::clone(context), Arc::clone(store), stop.clone());
    let mut work = pin!(run_in_background_thread("archive-snapshot", move || upload_files(
        &thread_context,
        &thread_store,
        &stored,
        &thread_stop
    )));

    loop {
        tokio::select! {
            done = &mut work => return done.ok_or_else(|| ArchiveError::local(CANCELED))?,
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
    let (checkpoint, last, mut position) =
        context.source.checkpoint().map_err(ArchiveError::local)?;
    if position.stamp == Timestamp::ZERO {
        // A store that has never been written has no timestamp, so use the time of the snapshot.
        position.stamp = taken_at;
    }

    let mut throttle = IoThrottle::new(READ_BYTES_PER_SECOND, stop.clone());
    match first_finding(context.options.check_database, checkpoint.path(), &mut throttle) {
        _ if throttle.is_cancelled() => return Err(ArchiveError::local(CANCELED)),
        Some(CheckFinding { location, description: what, .. }) => {
            let advice = "Check the data disk (dmesg) and restore the archive into a new \
                directory. Keep the current directory, because it contains the writes that are \
                not archived";
            return Err(ArchiveError::Local(format!(
                "cannot take a snapshot because the store is corrupt: {location}: {what}. \
                 {advice}"
            )));
        }
        None => {}
    }
    let files: Vec<_> = checkpoint
        .files()
        .iter()
        .map(|file| hash_file(checkpoint.path(), file, &mut throttle))
        .collect::<Result<_, _>>()?;
    let mut throttle = IoThrottle::new(UPLOAD_BYTES_PER_SECOND, stop.clone());
    let new_files: Vec<_> = files.iter().filter(|file| stored.verify(file).is_err()).collect();
    let hashes = new_files.iter().map(|file| file.blake3.clone()).collect();
    let claimed = Handle::current()
        .block_on(stop.run_until_cancelled(claim::write(&context.archive, &hashes)));
    let claim = claimed.ok_or_else(|| ArchiveError::local(CANCELED))??;
    for file in new_files {
        Handle::current().block_on(upload_file(
            context,
            checkpoint.path(),
            file,
            (&mut throttle, stop),
        ))?;
    }
    let abandoned = context.status.lock().abandoned.clone();
    let manifest = SnapshotManifest::new(
        context.source.origins(),
        &abandoned,
        context.retention_period(),
        files,
    );
    Ok(UploadedSnapshot {
        snapshot: ArchiveObject::new(
            store,
            ObjectKind::Snapshot { taken: taken_at },
            last,
            position,
        ),
        manifest,
        claim,
    })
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
            if status.gaps != gaps || status.has_open_gap {
                return Err(ArchiveError::local(
                    "a gap occurred in the log while the snapshot was being taken",
                ));
            }
            if status.archived.is_some_and(|archived| archived.number >= snapshot.last.number) {
                return Ok(());
            }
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
    manifest.files.iter().try_for_each(|file| stored.verify(file))?;
    context.archive.put(snapshot.to_string(), manifest.encode(snapshot).into()).await?;
    // If this fails, retention deletes the claim a day later.
    let _ = context.archive.delete(Vec::from_iter(claim)).await;
    Ok(())
}
