//! Receives a backup from the server. An async task forwards the chunks of the response to a
//! blocking thread, which unpacks and verifies them.

use std::path::Path;

use anyhow::Context;
use kvstore_client::BackupStream;
use kvstore_storage::Position;
use kvstore_transfer::{ProgressAmount, ProgressTotal};
use kvstore_types::{
    backup::{FOLDER, Manifest},
    limits::BACKUP_PIECES_MAX,
};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::{
    chunk_reader::ChunkReader,
    unpack::{UnpackProgress, unpack},
};
use crate::{error::FatalError, exit::Exit, terminal::progress::TerminalProgress};

/// Unpacks the tar stream on a blocking thread and verifies that the result can be opened. Always
/// waits for the thread to finish, so that the caller can safely delete the files.
pub(super) async fn receive_backup(
    mut stream: BackupStream,
    dir: &Path,
    progress: TerminalProgress,
) -> anyhow::Result<(Manifest, Position)> {
    let (sender, chunks) = channel(BACKUP_PIECES_MAX);
    let dir = dir.to_owned();
    let unpacking = tokio::task::spawn_blocking(move || unpack_and_verify(chunks, &dir, progress));

    let forwarded = forward_chunks(&mut stream, &sender).await;
    // Closing the channel tells the unpacking thread that the stream has ended.
    drop(sender);
    let unpacked = unpacking.await.context("the thread that writes the backup was interrupted")?;

    // Report a download error first, because it is the cause of any unpacking error.
    forwarded?;
    Ok(unpacked?)
}

async fn forward_chunks(
    stream: &mut BackupStream,
    sender: &Sender<bytes::Bytes>,
) -> anyhow::Result<()> {
    loop {
        let chunk = stream.next_chunk().await.map_err(|error| {
            anyhow::anyhow!(
                "the backup was interrupted: {error}; the partial backup was removed. Check the \
                 server's log and try again"
            )
        })?;
        let Some(chunk) = chunk else { return Ok(()) };

        // If the unpacking thread fails, it closes the channel and reports the error itself.
        if sender.send(chunk).await.is_err() {
            return Ok(());
        }
    }
}

fn unpack_and_verify(
    chunks: Receiver<bytes::Bytes>,
    dir: &Path,
    mut progress: TerminalProgress,
) -> Result<(Manifest, Position), FatalError> {
    let mut received = 0;
    let unpacked = unpack(ChunkReader::new(chunks), dir, &mut |step| match step {
        UnpackProgress::Total(bytes) => progress.set_total(ProgressTotal::Bytes(bytes)),
        UnpackProgress::Received(bytes) => {
            received += bytes;
            progress.update(ProgressAmount { entries: 0, bytes: received });
        }
    });
    progress.end(ProgressAmount { entries: 0, bytes: received });

    let manifest = unpacked?;
    let position = verify_database(&dir.join(FOLDER), &manifest)?;
    Ok((manifest, position))
}

/// Opens the downloaded database read-only and checks that it contains the revision in the
/// manifest.
fn verify_database(database: &Path, manifest: &Manifest) -> Result<Position, FatalError> {
    let position = kvstore_embedded::read_position(database).map_err(|error| {
        FatalError::new(Exit::Corrupt, format!("cannot open the backup: {error}; try again"))
    })?;

    let found = position.revision;
    let expected = manifest.revision();
    if found < expected {
        let message = format!(
            "the backup ends at revision {found}, but the server reported revision {expected}; \
             try again"
        );
        return Err(FatalError::new(Exit::Corrupt, message));
    }
    Ok(position)
}
