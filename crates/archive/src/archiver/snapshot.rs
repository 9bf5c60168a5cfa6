//! Taking a snapshot: a checkpoint, its check, the files that the place lacks, the log up to it, and last its list.
//!
//! All files are hashed each time, so a table that has changed on disk gets another name.

use std::{pin::pin, sync::Arc};

use kvstore_storage::{
    Finding,
    background::{Pace, first_finding, on_quiet_thread},
};
use kvstore_types::Timestamp;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::{
    context::Context,
    status::Base,
    upload::{hash_file, upload_file},
};
use crate::{
    archive::StoredFiles,
    claim,
    error::ArchiveError,
    limits::{READ_BYTES_PER_SECOND, UPLOAD_BYTES_PER_SECOND},
    object::{Kind, Object},
    snapshot_list::SnapshotList,
};

const CANCELLED: &str = "the snapshot was cut short";

/// A snapshot whose files have been uploaded, but whose manifest has not.
struct Uploaded {
    snapshot: Object,
    list: SnapshotList,
    /// The path of the claim on the new files.
    claim: Option<String>,
}

pub(super) async fn take_snapshot(
    context: &Arc<Context>,
    store: &Arc<str>,
    cancel: &CancellationToken,
) -> Result<(), ArchiveError> {
    let cancelled = || ArchiveError::local(CANCELLED);
    // First, since it fails soonest where the storage is away.
    let stored =
        cancel.run_until_cancelled(context.archive.list_files()).await.ok_or_else(cancelled)??;
    let (gaps, log_bytes, requests) = {
        let status = context.status.lock();
        (status.gaps, status.log_bytes, status.snapshot_requests)
    };
    let Uploaded { snapshot, list, claim } =
        store_files_while_there_is_room(context, store, stored, cancel).await?;
    cancel
        .run_until_cancelled(wait_for_log(context, &snapshot, gaps))
        .await
        .ok_or_else(cancelled)??;
    // A scan that began before the manifest existed would report an older snapshot as the newest one.
    let _no_scan =
        cancel.run_until_cancelled(context.expected.lock()).await.ok_or_else(cancelled)?;
    cancel
        .run_until_cancelled(publish(context, &snapshot, &list, claim))
        .await
        .ok_or_else(cancelled)??;
    let bytes = list.bytes();
    tracing::info!(
        revision = snapshot.position.revision.0,
        files = list.files.len(),
        bytes,
        "a snapshot is in the archive"
    );
    let mut status = context.status.lock();
    if status.gaps == gaps && !status.has_open_gap {
        let since = status.base.as_ref().map_or(snapshot.position.stamp, |base| base.since);
        status.set_base(Some(Base { newest: snapshot, bytes, since }));
        status.satisfied_requests = requests;
        status.log_bytes = status.log_bytes.saturating_sub(log_bytes);
    }
    Ok(())
}

/// A checkpoint keeps tables on disk that compaction has replaced, so it is dropped once the disk is down to its floor.
async fn store_files_while_there_is_room(
    context: &Arc<Context>,
    store: &Arc<str>,
    stored: StoredFiles,
    cancel: &CancellationToken,
) -> Result<Uploaded, ArchiveError> {
    let stop = cancel.child_token();
    let (own_context, own_store, own_stop) = (Arc::clone(context), Arc::clone(store), stop.clone());
    let mut work = pin!(on_quiet_thread("archive-snapshot", move || store_files(
        &own_context,
        &own_store,
        &stored,
        &own_stop
    )));
    loop {
        tokio::select! {
            done = &mut work => return done.ok_or_else(|| ArchiveError::local(CANCELLED))?,
            () = context.tick() => if context.source.is_short_of_space() {
                stop.cancel();
                work.await;
                return Err(ArchiveError::local("the disk is down to --free-space-floor-mb, so the snapshot is put off; free some space"));
            }
        }
    }
}

/// Blocks.
fn store_files(
    context: &Context,
    store: &Arc<str>,
    stored: &StoredFiles,
    stop: &CancellationToken,
) -> Result<Uploaded, ArchiveError> {
    let taken = context.options.clock.wall();
    let (checkpoint, last, mut position) =
        context.source.checkpoint().map_err(ArchiveError::local)?;
    if position.stamp == Timestamp::ZERO {
        // A store without a write has no time of its own.
        position.stamp = taken;
    }
    let mut pace = Pace::new(READ_BYTES_PER_SECOND, stop.clone());
    match first_finding(context.options.check_database, checkpoint.path(), &mut pace) {
        _ if pace.is_stopped() => return Err(ArchiveError::local(CANCELLED)),
        Some(Finding { place, what, .. }) => {
            let advice = "Look at the disk of the data (dmesg), and restore the archive into a new directory; keep this one for the writes that are not archived";
            return Err(ArchiveError::Local(format!(
                "the store is damaged, so no snapshot is taken: {place}: {what}. {advice}"
            )));
        }
        None => {}
    }
    let files: Vec<_> = checkpoint
        .files()
        .iter()
        .map(|file| hash_file(checkpoint.path(), file, &mut pace))
        .collect::<Result<_, _>>()?;
    let mut pace = Pace::new(UPLOAD_BYTES_PER_SECOND, stop.clone());
    let new_files: Vec<_> = files.iter().filter(|file| stored.verify(file).is_err()).collect();
    let hashes = new_files.iter().map(|file| file.blake3.clone()).collect();
    let claimed = Handle::current()
        .block_on(stop.run_until_cancelled(claim::write(&context.archive, &hashes)));
    let claim = claimed.ok_or_else(|| ArchiveError::local(CANCELLED))??;
    for file in new_files {
        Handle::current().block_on(upload_file(
            context,
            checkpoint.path(),
            file,
            (&mut pace, stop),
        ))?;
    }
    let abandoned = context.status.lock().abandoned.clone();
    let list = SnapshotList::new(context.source.origins(), &abandoned, context.keep(), files);
    Ok(Uploaded {
        snapshot: Object::new(store, Kind::Snapshot { taken }, last, position),
        list,
        claim,
    })
}

/// Waits until the archived log reaches the snapshot. `gaps` is the number of gaps before its checkpoint was taken.
async fn wait_for_log(context: &Context, snapshot: &Object, gaps: u64) -> Result<(), ArchiveError> {
    loop {
        {
            let mut status = context.status.lock();
            if status.gaps != gaps || status.has_open_gap {
                return Err(ArchiveError::local("the log got a gap while the snapshot was taken"));
            }
            if status.archived.is_some_and(|archived| archived.number >= snapshot.last.number) {
                return Ok(());
            }
            status.awaited = snapshot.last.number;
        }
        context.tick().await;
    }
}

/// Writes the manifest once a listing shows all of its files.
async fn publish(
    context: &Context,
    snapshot: &Object,
    list: &SnapshotList,
    claim: Option<String>,
) -> Result<(), ArchiveError> {
    let stored = context.archive.list_files().await?;
    list.files.iter().try_for_each(|file| stored.verify(file))?;
    context.archive.put(snapshot.to_string(), list.encode(snapshot).into()).await?;
    // If this fails, retention deletes the claim a day later.
    let _ = context.archive.delete(Vec::from_iter(claim)).await;
    Ok(())
}
