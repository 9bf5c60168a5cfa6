//! Receives a snapshot from another node. Only one transfer is active at a time. It is discarded if
//! another transfer starts, a chunk cannot be written or the sender goes silent.
//!
//! 1. `handle_offer` checks the free disk space. If it rejects the offer, `shortfall_bytes` tells
//!    log retention how much space to free for the sender's next attempt.
//! 2. `write_chunk` stores the files. Each chunk names its *session*, which identifies the
//!    transfer. A chunk of a new session at offset 0 starts that transfer.
//! 3. `take_snapshot` syncs the files and passes their directory to the caller for installation.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::replication::{Replica, reserve};
use kvstore_storage::create_private_dir;
use kvstore_types::encoding::Reader as _;
use parking_lot::Mutex;

use super::snapshot_dir::{SnapshotDir, invalid_data};
use crate::raft_types::codec::decode_utf8;

/// Both sides abandon a transfer if no chunk arrives for this long.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle timeout if this node has applied entries since the last chunk. In that case, it is
/// catching up from the log and no longer needs the snapshot.
const CATCHING_UP_IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The idle timeout in all other cases. It is long because the sender may still be verifying its
/// files after the last chunk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

pub(crate) struct SnapshotInbox {
    replica: Arc<dyn Replica>,
    dir: PathBuf,
    /// Locked while a chunk is being written.
    transfers: Mutex<SnapshotTransfers>,
    /// The last offer, if it was rejected for lack of disk space.
    rejected_offer: Mutex<Option<RejectedOffer>>,
}

#[derive(Clone, Copy)]
struct RejectedOffer {
    needed_bytes: u64,
    arrived_at: Instant,
}

impl SnapshotInbox {
    pub(super) fn new(replica: Arc<dyn Replica>, dir: PathBuf) -> Self {
        Self { replica, dir, transfers: Mutex::default(), rejected_offer: Mutex::default() }
    }

    /// Checks that the disk has space for a snapshot in addition to the data that it replaces.
    /// Blocks.
    pub(crate) fn handle_offer(&self, mut body: &[u8]) -> io::Result<()> {
        // Like a compaction, a snapshot may use half of the space below the free-space threshold.
        // Otherwise, a node of a full cluster could not be replaced by one of the same size.
        let margin = (self.replica.min_free_bytes() / 2).max(reserve::STARTUP_BYTES);
        let needed = body.take_varint().map_err(invalid_data)?.saturating_add(margin);

        // Delete the files of an unfinished transfer first, so that their space counts as free.
        self.transfers.lock().discard();
        let free = self.replica.free_bytes();
        if free >= needed {
            *self.rejected_offer.lock() = None;
            return Ok(());
        }

        let offer = RejectedOffer { needed_bytes: needed, arrived_at: Instant::now() };
        let previous = self.rejected_offer.lock().replace(offer);
        if previous.is_none() {
            tracing::error!(
                needed,
                free,
                "not enough disk space to receive a snapshot; this node cannot catch up until \
                 space is freed. Free up disk space until at least `needed` bytes are available, \
                 or replace the node with an empty one"
            );
        }

        let reason = format!(
            "the node needs {needed} bytes of free space for a snapshot in addition to its own \
             data, but has {free}"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Returns how much more disk space the offered snapshot needs.
    pub(crate) fn shortfall_bytes(&self) -> u64 {
        let Some(offer) = *self.rejected_offer.lock() else { return 0 };
        if offer.arrived_at.elapsed() >= CHUNK_TIMEOUT {
            return 0;
        }
        offer.needed_bytes.saturating_sub(self.replica.free_bytes())
    }

    /// Writes one chunk of a file. Blocks.
    pub(crate) fn write_chunk(&self, mut body: &[u8]) -> io::Result<()> {
        let body = &mut body;
        let session_dir = self.session_dir(body)?;
        let name = read_file_name(body)?;
        let offset = body.take_varint().map_err(invalid_data)?;

        let mut transfers = self.transfers.lock();
        transfers.admit_chunk(&session_dir, offset, &*self.replica)?;

        let written = write_at(&session_dir, name, offset, body);
        if written.is_err() {
            transfers.discard();
        }
        written
    }

    /// Reads the session name from `body`, syncs that transfer's files and removes the snapshot
    /// from the inbox. Blocks.
    pub(super) fn take_snapshot(&self, body: &mut &[u8]) -> io::Result<SnapshotDir> {
        let session_dir = self.session_dir(body)?;
        let snapshot = self.transfers.lock().finish(&session_dir)?;

        for file in fs::read_dir(&session_dir)? {
            File::open(file?.path())?.sync_all()?;
        }
        File::open(&session_dir)?.sync_all()?;
        Ok(snapshot)
    }

    /// Discards a transfer whose sender has gone silent. Blocks, but returns immediately if a chunk
    /// is being written.
    pub(crate) fn remove_if_idle(&self, now: Instant) {
        let Some(mut transfers) = self.transfers.try_lock() else { return };
        let Some(active) = &transfers.active else { return };

        let is_catching_up = self.replica.applied().number > active.applied_at_last_chunk;
        let idle_timeout = if is_catching_up { CATCHING_UP_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        if now - active.last_chunk_at > idle_timeout {
            transfers.discard();
        }
    }

    /// Reads the session name, which identifies a transfer, and returns that transfer's directory.
    fn session_dir(&self, body: &mut &[u8]) -> io::Result<PathBuf> {
        Ok(self.dir.join(format!("received-{}", read_file_name(body)?)))
    }
}

#[derive(Default)]
struct SnapshotTransfers {
    active: Option<ActiveTransfer>,
    /// The directory of the previous transfer, which a late chunk must not restart.
    previous_dir: PathBuf,
}

struct ActiveTransfer {
    snapshot: SnapshotDir,
    last_chunk_at: Instant,
    /// The number of entries that this node had applied at that time.
    applied_at_last_chunk: u64,
}

impl SnapshotTransfers {
    /// Records the arrival of a chunk. The first chunk of a new session replaces the active
    /// transfer.
    fn admit_chunk(
        &mut self,
        session_dir: &Path,
        offset: u64,
        replica: &dyn Replica,
    ) -> io::Result<()> {
        let snapshot = match self.active.take_if(|active| active.snapshot.path == session_dir) {
            Some(active) => active.snapshot,
            None if offset == 0 && self.previous_dir != session_dir => {
                self.discard();
                SnapshotDir { path: session_dir.to_owned() }
            }
            None => return Err(transfer_abandoned()),
        };

        self.active = Some(ActiveTransfer {
            snapshot,
            last_chunk_at: Instant::now(),
            applied_at_last_chunk: replica.applied().number,
        });
        Ok(())
    }

    /// Ends the transfer of this session and returns its files.
    fn finish(&mut self, session_dir: &Path) -> io::Result<SnapshotDir> {
        let active = self.active.take_if(|active| active.snapshot.path == session_dir);
        let snapshot = active.ok_or_else(transfer_abandoned)?.snapshot;
        self.previous_dir.clone_from(&snapshot.path);
        Ok(snapshot)
    }

    /// Ends the active transfer. Dropping its `SnapshotDir` deletes its files.
    fn discard(&mut self) {
        if let Some(active) = self.active.take() {
            self.previous_dir.clone_from(&active.snapshot.path);
        }
    }
}

/// Writes `bytes` to the file `name` in `dir`, and creates both if they do not exist.
fn write_at(dir: &Path, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
    create_private_dir(dir)?;
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(name))?;
    file.write_all_at(bytes, offset)
}

fn transfer_abandoned() -> io::Error {
    io::Error::other("the receiving node has abandoned this snapshot transfer")
}

/// Reads a file name and rejects names that could escape the directory.
fn read_file_name<'a>(body: &mut &'a [u8]) -> io::Result<&'a str> {
    let name = decode_utf8(body.take_bytes().map_err(invalid_data)?).map_err(invalid_data)?;
    let is_plain =
        Path::new(name).components().count() == 1 && !name.starts_with('.') && !name.contains('/');
    if is_plain { Ok(name) } else { Err(io::ErrorKind::InvalidInput.into()) }
}
