//! Passes the bytes of a backup from the blocking thread that reads them to the response body.

use std::{
    io::{self, Write},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use kvstore_service::BackupTransfer;
use kvstore_types::limits::BACKUP_PIECE_BYTES;
use tokio::{runtime::Handle, sync::mpsc::Sender};

pub(super) type BackupChunk = io::Result<Bytes>;

/// A writer that sends its input to the channel in fixed-size chunks. It blocks while the channel
/// is full, and fails if the response body has been dropped or the service has revoked the transfer.
pub(super) struct ChunkWriter<'a> {
    out: &'a Sender<BackupChunk>,
    transfer: Arc<BackupTransfer>,
    chunk: BytesMut,
}

impl<'a> ChunkWriter<'a> {
    pub(super) fn new(out: &'a Sender<BackupChunk>, transfer: Arc<BackupTransfer>) -> Self {
        Self { out, transfer, chunk: BytesMut::with_capacity(BACKUP_PIECE_BYTES) }
    }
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
