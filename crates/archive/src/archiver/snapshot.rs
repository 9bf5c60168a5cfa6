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
    error::ArchiveError,
    limits::{READ_BYTES_PER_SECOND, UPLOAD_BYTES_PER_SECOND},
    object::{Kind, Object},
    snapshot_list::SnapshotList,
};

const CANCELLED: &str = "the snapshot was cut short";

pub(super) async fn take_snapshot(context: &Arc<Context>, store: &Arc<str>, cancel: &CancellationToken) -> Result<(), ArchiveError> {
    let cancelled = || ArchiveError::local(CANCELLED);
    // First, since it fails soonest where the storage is away.
    let stored = cancel.run_until_cancelled(context.archive.list_files()).await.ok_or_else(cancelled)??;
    let (gaps, log_bytes) = {
        let status = context.status.lock();
        (status.gaps, status.log_bytes)
    };
    let (snapshot, list) = store_files_while_there_is_room(context, store, stored, cancel).await?;
    cancel.run_until_cancelled(publish(context, &snapshot, &list, gaps)).await.ok_or_else(cancelled)??;
    let bytes: u64 = list.files.iter().map(|file| file.bytes).sum();
    tracing::info!(revision = snapshot.position.revision.0, files = list.files.len(), bytes, "a snapshot is in the archive");
    let mut status = context.status.lock();
    if status.gaps == gaps && !status.has_open_gap {
        let since = status.base.as_ref().map_or(snapshot.position.stamp, |base| base.since);
        status.set_base(Some(Base { newest: snapshot, since }));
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
) -> Result<(Object, SnapshotList), ArchiveError> {
    let stop = cancel.child_token();
    let (own_context, own_store, own_stop) = (Arc::clone(context), Arc::clone(store), stop.clone());
    let mut work = pin!(on_quiet_thread("archive-snapshot", move || store_files(&own_context, &own_store, &stored, &own_stop)));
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
) -> Result<(Object, SnapshotList), ArchiveError> {
    let taken = context.options.clock.wall();
    let (checkpoint, last, mut position) = context.source.checkpoint().map_err(ArchiveError::local)?;
    if position.stamp == Timestamp::ZERO {
        // A store without a write has no time of its own.
        position.stamp = taken;
    }
    let mut pace = Pace::new(READ_BYTES_PER_SECOND, stop.clone());
    match first_finding(context.options.check_database, checkpoint.path(), &mut pace) {
        _ if pace.is_stopped() => return Err(ArchiveError::local(CANCELLED)),
        Some(Finding { place, what, .. }) => {
            let advice = "Look at the disk of the data (dmesg), and restore the archive into a new directory; keep this one for the writes that are not archived";
            return Err(ArchiveError::Local(format!("the store is damaged, so no snapshot is taken: {place}: {what}. {advice}")));
        }
        None => {}
    }
    let files: Vec<_> = checkpoint.files().iter().map(|file| hash_file(checkpoint.path(), file, &mut pace)).collect::<Result<_, _>>()?;
    let mut pace = Pace::new(UPLOAD_BYTES_PER_SECOND, stop.clone());
    for file in files.iter().filter(|file| stored.verify(file).is_err()) {
        Handle::current().block_on(upload_file(context, checkpoint.path(), file, (&mut pace, stop)))?;
    }
    Ok((Object::new(store, Kind::Snapshot { taken }, last, position), SnapshotList::new(context.source.origins(), files)))
}

/// Writes the list, once the log leads up to it and a listing shows all its files. `gaps`: how many there were before its checkpoint.
async fn publish(context: &Context, snapshot: &Object, list: &SnapshotList, gaps: u64) -> Result<(), ArchiveError> {
    loop {
        {
            let mut status = context.status.lock();
            if status.gaps != gaps || status.has_open_gap {
                return Err(ArchiveError::local("the log got a gap while the snapshot was taken"));
            }
            if status.archived.is_some_and(|archived| archived.number >= snapshot.last.number) {
                break;
            }
            status.awaited = snapshot.last.number;
        }
        context.tick().await;
    }
    let stored = context.archive.list_files().await?;
    list.files.iter().try_for_each(|file| stored.verify(file))?;
    context.archive.put(snapshot.to_string(), list.encode(snapshot).into()).await
}
