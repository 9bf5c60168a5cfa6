//! Sends the messages of a snapshot transfer, each with a timeout, and backs off after a failure.

use std::{
    fs::{self, DirEntry, File},
    io::{self, Read as _},
    time::Duration,
};

use bytes::Bytes;
use kvstore_types::encoding::Writer as _;

use super::{inbox::CHUNK_TIMEOUT, snapshot_dir::SnapshotDir};
use crate::transport::{
    messages::SNAPSHOT_CHUNK,
    peers::{ConnectionPurpose, Peers},
};

const CHUNK_BYTES: usize = 1 << 20;
/// The minimum speed at which the recipient is expected to sync and verify a snapshot. It
/// determines the timeout.
const VERIFIED_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The delay after the first failure. The delay doubles with each failure, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// Only one in this many consecutive failures is logged.
const LOG_EVERY: u32 = 8;

/// A node that needs a snapshot.
pub(crate) struct SnapshotRecipient<'a> {
    pub(crate) peers: &'a Peers,
    pub(crate) id: u64,
    pub(crate) url: &'a str,
    /// The number of consecutive failed attempts.
    pub(crate) failures: &'a mut u32,
}

impl SnapshotRecipient<'_> {
    /// Sends a request to the node, and waits for its reply.
    pub(super) async fn call(&self, kind: u8, body: Bytes) -> io::Result<Bytes> {
        self.call_within(CHUNK_TIMEOUT, kind, body).await
    }

    /// Like [`Self::call`], but leaves the node time to verify `bytes` bytes before it replies.
    pub(super) async fn call_with_verification(
        &self,
        kind: u8,
        body: Bytes,
        bytes: u64,
    ) -> io::Result<Bytes> {
        let verification = Duration::from_secs(bytes / VERIFIED_BYTES_PER_SECOND_MIN);
        self.call_within(CHUNK_TIMEOUT + verification, kind, body).await
    }

    async fn call_within(&self, limit: Duration, kind: u8, body: Bytes) -> io::Result<Bytes> {
        let reply = self.peers.call(self.id, self.url, ConnectionPurpose::Bulk, kind, body);
        tokio::time::timeout(limit, reply).await?.map_err(io::Error::other)
    }

    /// Checks that the node is reachable.
    pub(super) async fn ping(&self) -> io::Result<()> {
        tokio::time::timeout(CHUNK_TIMEOUT, self.peers.poll(self.id, self.url))
            .await?
            .map(drop)
            .map_err(io::Error::other)
    }

    pub(super) async fn send_files(&self, snapshot: &SnapshotDir) -> io::Result<()> {
        for file in fs::read_dir(&snapshot.path)? {
            self.send_file(snapshot.session(), &file?).await?;
        }
        Ok(())
    }

    /// Sends one file of the transfer `session` in chunks.
    async fn send_file(&self, session: &str, file: &DirEntry) -> io::Result<()> {
        let mut source = File::open(file.path())?;
        let mut offset = 0;

        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES + 256);
            chunk.put_bytes(session.as_bytes());
            chunk.put_bytes(file.file_name().to_string_lossy().as_bytes());
            chunk.put_varint(offset);
            let read = tokio::task::block_in_place(|| {
                source.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)
            })?;

            // The first chunk is sent even if it is empty, because it creates the file.
            if read > 0 || offset == 0 {
                self.call(SNAPSHOT_CHUNK, chunk.into()).await?;
            }

            offset += read as u64;
            if read < CHUNK_BYTES {
                return Ok(());
            }
        }
    }

    /// Logs a failure and waits before the next attempt.
    pub(super) async fn back_off(&mut self, error: &io::Error) {
        if self.failures.is_multiple_of(LOG_EVERY) {
            tracing::warn!(node = self.url, %error, "sending a snapshot to another node failed \
                and will be retried");
        }

        let pause =
            BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(*self.failures)).min(BACKOFF_MAX);
        *self.failures = self.failures.saturating_add(1);
        tokio::time::sleep(pause).await;
    }
}
