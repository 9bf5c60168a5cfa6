//! A backup as a tar archive on its way to the client. Files are read on a blocking thread, a few pieces ahead of the client and no
//! faster than the rate; the form is that of `kvstore_types::backup`.
//!
//! A client that goes away ends it, as does the end of the server: both drop the body, and the thread finds nobody who takes the next
//! piece. One that stopped reading loses its turn when another client wants it. A file that can't be read breaks the answer off, so
//! that it can't be taken for a whole one.

use std::{
    io::{self, BufReader, Read, Write},
    sync::Arc,
    time::Duration,
};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use kvstore_service::{BackupTransfer, PreparedBackup, Reservation};
use kvstore_types::{
    backup::{MANIFEST, SUMS, Summing, Sums},
    limits::{BACKUP_PIECE_BYTES, BACKUP_PIECES_MAX},
};
use tokio::{
    runtime::Handle,
    sync::mpsc::{Receiver, Sender, channel},
    time::Instant,
};

/// How fast pieces go out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransferRate {
    /// 0 for as fast as they come.
    pub(crate) bytes_per_second: u64,
}

impl TransferRate {
    fn duration_for(self, bytes: usize) -> Duration {
        let nanos =
            (bytes as u128 * 1_000_000_000).checked_div(self.bytes_per_second.into()).unwrap_or(0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

type Chunk = io::Result<Bytes>;

/// The archive as a body.
pub(crate) fn body(backup: PreparedBackup, rate: TransferRate) -> Body {
    let (out, chunks) = channel(BACKUP_PIECES_MAX);
    let state = BackupStream {
        chunks,
        next_send_at: Instant::now(),
        rate,
        transfer: backup.transfer(),
        _memory: backup.chunk_reservation(),
    };
    tokio::task::spawn_blocking(move || send(backup, &out));
    Body::from_stream(stream::unfold(state, BackupStream::next))
}

/// The client's end of the archive.
struct BackupStream {
    chunks: Receiver<Chunk>,
    next_send_at: Instant,
    rate: TransferRate,
    transfer: Arc<BackupTransfer>,
    /// Held until the last piece has left.
    _memory: Arc<Reservation>,
}

impl BackupStream {
    async fn next(mut self) -> Option<(Chunk, Self)> {
        self.transfer.record_chunk_read();
        let chunk = match self.chunks.recv().await {
            // Without an error the archive would seem to end here.
            None if self.transfer.revoked().is_cancelled() => Err(io::ErrorKind::TimedOut.into()),
            chunk => chunk?,
        };
        tokio::time::sleep_until(self.next_send_at).await;
        let length = chunk.as_ref().map_or(0, Bytes::len);
        // A client that was slower than the rate does not get a burst for it.
        self.next_send_at = self.next_send_at.max(Instant::now()) + self.rate.duration_for(length);
        self.transfer.record_chunk_sent();
        Some((chunk, self))
    }
}

fn send(backup: PreparedBackup, out: &Sender<Chunk>) {
    let (revision, started) = (backup.manifest().revision().0, Instant::now());
    tracing::info!(
        revision,
        bytes = backup.manifest().bytes(),
        files = backup.manifest().files.len(),
        "a backup is being sent"
    );
    match write(&backup, out) {
        Ok(()) => {
            tracing::info!(revision, seconds = started.elapsed().as_secs(), "the backup was sent")
        }
        Err(_) if out.is_closed() => tracing::warn!(
            revision,
            "the backup broke off: its client went away, or the server stops"
        ),
        Err(_) if backup.transfer().revoked().is_cancelled() => {
            tracing::warn!(
                revision,
                "the backup broke off: its client stopped reading, and another one took its turn"
            );
        }
        Err(error) => {
            tracing::error!(revision, %error, "the backup broke off");
            // Nobody who takes it is no news.
            let _ = out.blocking_send(Err(error));
        }
    }
}

fn write(backup: &PreparedBackup, out: &Sender<Chunk>) -> io::Result<()> {
    let manifest = backup.manifest();
    let mut archive = TarWriter {
        tar: tar::Builder::new(ChunkWriter {
            out,
            transfer: backup.transfer(),
            chunk: BytesMut::with_capacity(BACKUP_PIECE_BYTES),
        }),
        checksums: Sums::default(),
        mtime: u64::try_from(manifest.stamp().as_micros() / 1_000_000).unwrap_or(0),
    };
    let manifest_json = manifest.to_json();
    archive.append(MANIFEST, manifest_json.len() as u64, &*manifest_json)?;
    for file in &manifest.files {
        archive.append(
            &file.path(),
            file.bytes,
            BufReader::with_capacity(BACKUP_PIECE_BYTES, backup.open(file)?),
        )?;
    }
    archive.finish()
}

struct TarWriter<'a> {
    tar: tar::Builder<ChunkWriter<'a>>,
    checksums: Sums,
    /// The time that entries have.
    mtime: u64,
}

impl TarWriter<'_> {
    fn append(&mut self, path: &str, bytes: u64, contents: impl Read) -> io::Result<()> {
        let mut contents =
            ChecksumReader { inner: contents.take(bytes), hasher: Summing::default() };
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

/// Computes the checksum of what is read through it.
struct ChecksumReader<R> {
    inner: io::Take<R>,
    hasher: Summing,
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.hasher.update(buffer.get(..length).unwrap_or_default());
        Ok(length)
    }
}

/// Sends what is written to it in pieces of one size.
struct ChunkWriter<'a> {
    out: &'a Sender<Chunk>,
    transfer: Arc<BackupTransfer>,
    chunk: BytesMut,
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let accepted = bytes.len().min(BACKUP_PIECE_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(bytes.get(..accepted).unwrap_or_default());
        if self.chunk.len() == BACKUP_PIECE_BYTES {
            self.flush()?;
        }
        Ok(accepted)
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
