//! Streams a backup to the client as a tar archive, in the format defined by
//! `kvstore_types::backup`. A blocking thread reads the files a few chunks ahead of the client, and
//! the transfer is rate limited.
//!
//! The thread runs `send`, and its data flows through `TarWriter`, `ChunkWriter` and a bounded
//! channel to `BackupBodyState`, which applies the rate limit. Each backup holds one of a limited
//! number of *permits*. The service *revokes* a transfer to take its permit back or because the
//! disk is full, which stops the thread.
//!
//! If the client disconnects or the server shuts down, the body is dropped and the thread stops at
//! its next send. A client that stops reading loses its backup permit when another client needs
//! one. If a file cannot be read, the response is aborted so that the client cannot mistake it for
//! a complete backup.

use std::{
    io::{self, BufReader, Read, Write},
    sync::Arc,
    time::Duration,
};

use axum_core::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use kvstore_service::{BackupTransfer, PreparedBackup, Reservation};
use kvstore_types::{
    backup::{ChecksumHasher, ChecksumList, MANIFEST, SUMS},
    limits::{BACKUP_PIECE_BYTES, BACKUP_PIECES_MAX},
};
use tokio::{
    runtime::Handle,
    sync::mpsc::{Receiver, Sender, channel},
    time::Instant,
};

/// The rate limit of a backup transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransferRate {
    /// 0 means unlimited.
    pub(crate) bytes_per_second: u64,
}

impl TransferRate {
    fn duration_for(self, bytes: usize) -> Duration {
        let nanos =
            (bytes as u128 * 1_000_000_000).checked_div(self.bytes_per_second.into()).unwrap_or(0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

type BackupChunk = io::Result<Bytes>;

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
            // A transfer is revoked if the disk is full or another backup needs its permit. Return
            // an error, because the archive would otherwise appear to be complete.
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

    let Err(error) = write(&backup, out) else {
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

fn write(backup: &PreparedBackup, out: &Sender<BackupChunk>) -> io::Result<()> {
    let manifest = backup.manifest();
    let mut archive = TarWriter {
        tar: tar::Builder::new(ChunkWriter {
            out,
            transfer: backup.transfer(),
            chunk: BytesMut::with_capacity(BACKUP_PIECE_BYTES),
        }),
        checksums: ChecksumList::default(),
        mtime: u64::try_from(manifest.stamp().as_micros() / 1_000_000).unwrap_or(0),
    };

    let manifest_json = manifest.to_json();
    archive.append(MANIFEST, manifest_json.len() as u64, &*manifest_json)?;
    for file in &manifest.files {
        let path = file.path();
        let contents = BufReader::with_capacity(BACKUP_PIECE_BYTES, backup.open(file)?);
        archive.append(&path, file.bytes, contents)?;
    }
    archive.finish()
}

struct TarWriter<'a> {
    tar: tar::Builder<ChunkWriter<'a>>,
    checksums: ChecksumList,
    /// The modification time of the tar entries, in Unix seconds.
    mtime: u64,
}

impl TarWriter<'_> {
    fn append(&mut self, path: &str, bytes: u64, contents: impl Read) -> io::Result<()> {
        let mut contents =
            ChecksumReader { inner: contents.take(bytes), hasher: ChecksumHasher::default() };

        let mut header = tar::Header::new_gnu();
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_mtime(self.mtime);
        self.tar.append_data(&mut header, path, &mut contents)?;

        let missing = contents.inner.limit();
        if missing > 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("{path} ended {missing} bytes early"),
            ));
        }

        self.checksums.add(path, contents.hasher.finish());
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        let checksums = self.checksums.to_text();
        self.append(SUMS, checksums.len() as u64, checksums.as_bytes())?;
        self.tar.into_inner()?.flush()
    }
}

/// A reader that computes the checksum of the bytes that pass through it.
struct ChecksumReader<R> {
    inner: io::Take<R>,
    hasher: ChecksumHasher,
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        let filled = buffer
            .get(..length)
            .ok_or_else(|| io::Error::other("a read returned more bytes than its buffer holds"))?;
        self.hasher.update(filled);
        Ok(length)
    }
}

/// A writer that sends its input to the channel in fixed-size chunks.
struct ChunkWriter<'a> {
    out: &'a Sender<BackupChunk>,
    transfer: Arc<BackupTransfer>,
    chunk: BytesMut,
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = BACKUP_PIECE_BYTES - self.chunk.len();
        // Input that is shorter than the remaining room is accepted completely.
        let accepted = bytes.get(..room).unwrap_or(bytes);
        self.chunk.extend_from_slice(accepted);

        if self.chunk.len() == BACKUP_PIECE_BYTES {
            self.flush()?;
        }
        Ok(accepted.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }

        let chunk = std::mem::replace(&mut self.chunk, BytesMut::with_capacity(BACKUP_PIECE_BYTES));
        let is_sent = Handle::current().block_on(async {
            tokio::select! {
                biased;
                () = self.transfer.revoked().cancelled() => false,
                sent = self.out.send(Ok(chunk.freeze())) => sent.is_ok(),
            }
        });
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}
