//! Streams a backup to the client as a tar archive, in the format defined by
//! `kvstore_types::backup`. A blocking thread reads the files a few chunks ahead of the client, and
//! the transfer is rate limited.
//!
//! The thread stops early in three cases:
//!
//! - The body is dropped, because the client disconnects or the server shuts down.
//! - The service *revokes* the transfer, because the disk is full, or because the client has stopped
//!   reading and another client needs one of the few permits for backups.
//! - A file cannot be read. The response is then aborted, so that it cannot pass for complete.

mod chunk_writer;
mod tar_writer;

use std::{io, sync::Arc, time::Duration};

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::stream;
use kvstore_service::{BackupTransfer, PreparedBackup, Reservation};
use kvstore_types::limits::BACKUP_PIECES_MAX;
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    time::Instant,
};

use self::{
    chunk_writer::{BackupChunk, ChunkWriter},
    tar_writer::write_archive,
};

/// The rate limit of a backup transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransferRate {
    /// 0 means unlimited.
    pub(crate) bytes_per_second: u64,
}

impl TransferRate {
    fn duration_for(self, bytes: usize) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.bytes_per_second);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Returns a response body that streams `backup`.
pub(crate) fn body(backup: PreparedBackup, rate: TransferRate) -> Body {
    let (out, chunks) = channel(BACKUP_PIECES_MAX);
    let state = BackupBodyState {
        chunks,
        next_send_at: Instant::now(),
        rate,
        transfer: backup.transfer(),
        _memory: backup.chunk_reservation(),
    };

    tokio::task::spawn_blocking(move || send(backup, &out));
    Body::from_stream(stream::unfold(state, BackupBodyState::next))
}

/// The state of the response body, which receives chunks from the reader thread.
struct BackupBodyState {
    chunks: Receiver<BackupChunk>,
    next_send_at: Instant,
    rate: TransferRate,
    transfer: Arc<BackupTransfer>,
    /// Held until the last chunk has been sent.
    _memory: Arc<Reservation>,
}

impl BackupBodyState {
    async fn next(mut self) -> Option<(BackupChunk, Self)> {
        self.transfer.record_chunk_read();
        let chunk = match self.chunks.recv().await {
            Some(chunk) => chunk,
            // Return an error, because the archive would otherwise appear to be complete.
            None if self.transfer.revoked().is_cancelled() => Err(io::ErrorKind::TimedOut.into()),
            None => return None,
        };

        tokio::time::sleep_until(self.next_send_at).await;
        let length = chunk.as_ref().map_or(0, Bytes::len);
        // Time lost to a slow client is not made up later by sending faster than the rate limit.
        self.next_send_at = self.next_send_at.max(Instant::now()) + self.rate.duration_for(length);
        self.transfer.record_chunk_sent();
        Some((chunk, self))
    }
}

/// Writes the archive to the channel and logs the result. This runs on the blocking thread.
fn send(backup: PreparedBackup, out: &Sender<BackupChunk>) {
    let revision = backup.manifest().revision().0;
    let started = Instant::now();
    tracing::info!(
        revision,
        bytes = backup.manifest().bytes(),
        files = backup.manifest().files.len(),
        "sending backup"
    );

    let Err(error) = write_archive(&backup, ChunkWriter::new(out, backup.transfer())) else {
        tracing::info!(revision, seconds = started.elapsed().as_secs(), "backup sent");
        return;
    };

    if out.is_closed() {
        tracing::warn!(
            revision,
            "backup interrupted because the client disconnected or the server is shutting down; \
             take the backup again"
        );
    } else if backup.transfer().revoked().is_cancelled() {
        tracing::warn!(
            revision,
            "backup interrupted because the disk is full, or because the client stopped reading \
             and another backup needed its permit; take the backup again"
        );
    } else {
        tracing::error!(revision, %error, "backup failed; check the disk");
        // The send fails only if the client has disconnected, which is harmless.
        let _ = out.blocking_send(Err(error));
    }
}
