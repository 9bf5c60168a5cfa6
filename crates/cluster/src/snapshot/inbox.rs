//! `Inbox`: the copy that this node is receiving. There is one at most: it goes when the next one begins, a piece can't be written, or its
//! sender falls silent.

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

use super::copy::{Copy, damaged};
use crate::raft::codec::text;

/// A transfer in which no piece arrives for so long is given up, at both ends.
pub(super) const PIECE_WAIT_MAX: Duration = Duration::from_secs(30);
/// A node that has applied entries since the last piece has caught up by the log.
const SILENCE_WITH_ENTRIES_MAX: Duration = Duration::from_secs(3);
/// After its last piece the sender may still be verifying its files.
const SILENCE_MAX: Duration = Duration::from_secs(10 * 60);

pub(crate) struct Inbox {
    replica: Arc<dyn Replica>,
    dir: PathBuf,
    /// Held while a piece is written.
    transfers: Mutex<Transfers>,
    /// The room that the last offer needed and did not find, and when it came.
    refused: Mutex<Option<(u64, Instant)>>,
}

#[derive(Default)]
struct Transfers {
    /// With the time of its last piece.
    current: Option<(Copy, Instant)>,
    /// How many entries were applied at that time.
    applied: u64,
    /// The folder of the one before: a late piece of it must not begin it again.
    ended: PathBuf,
}

impl Transfers {
    fn end(&mut self) -> Option<Copy> {
        let (copy, _) = self.current.take()?;
        self.ended.clone_from(&copy.path);
        Some(copy)
    }

    fn is_current(&self, folder: &Path) -> bool {
        self.current.as_ref().is_some_and(|(copy, _)| copy.path == folder)
    }
}

impl Inbox {
    pub(super) fn new(replica: Arc<dyn Replica>, dir: PathBuf) -> Self {
        Self { replica, dir, transfers: Mutex::default(), refused: Mutex::default() }
    }

    /// Says whether the disk has room for a copy beside the data that it replaces. Blocks.
    pub(crate) fn take_offer(&self, mut body: &[u8]) -> io::Result<()> {
        let needed = body.take_varint().map_err(damaged)?.saturating_add(reserve::START_BYTES);
        drop(self.transfers.lock().end());
        let free = self.free_bytes();
        let before = std::mem::replace(
            &mut *self.refused.lock(),
            (free < needed).then(|| (needed, Instant::now())),
        );
        if free >= needed {
            return Ok(());
        }
        if before.is_none() {
            tracing::error!(
                needed,
                free,
                "the disk has no room for a copy of the cluster's data: this node stays behind until there is some"
            );
        }
        let reason = format!(
            "the node needs {needed} free bytes for a copy beside its own data, and has {free}"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// What the disk lacks for the copy that is being offered.
    pub(crate) fn missing_bytes(&self) -> u64 {
        let refused = self.refused.lock().filter(|(_, at)| at.elapsed() < PIECE_WAIT_MAX);
        refused.map_or(0, |(needed, _)| needed.saturating_sub(self.free_bytes()))
    }

    /// Writes a piece of a file. Blocks.
    pub(crate) fn take_piece(&self, mut body: &[u8]) -> io::Result<()> {
        let body = &mut body;
        let folder = self.folder(body)?;
        let name = plain(body)?;
        let offset = body.take_varint().map_err(damaged)?;
        let mut transfers = self.transfers.lock();
        if !transfers.is_current(&folder) {
            if offset > 0 || transfers.ended == folder {
                return Err(given_up());
            }
            drop(transfers.end());
        }
        transfers
            .current
            .get_or_insert_with(|| (Copy { path: folder.clone() }, Instant::now()))
            .1 = Instant::now();
        transfers.applied = self.replica.applied().number;
        let written = create_private_dir(&folder)
            .and_then(|()| {
                OpenOptions::new().create(true).truncate(false).write(true).open(folder.join(name))
            })
            .and_then(|file| file.write_all_at(body, offset));
        written.inspect_err(|_| drop(transfers.end()))
    }

    /// Takes out the copy whose session a message begins with, once it is on disk. Blocks.
    pub(super) fn take_copy(&self, body: &mut &[u8]) -> io::Result<Copy> {
        let folder = self.folder(body)?;
        let mut transfers = self.transfers.lock();
        let copy = transfers
            .is_current(&folder)
            .then(|| transfers.end())
            .flatten()
            .ok_or_else(given_up)?;
        drop(transfers);
        for file in fs::read_dir(&folder)? {
            File::open(file?.path())?.sync_all()?;
        }
        File::open(&folder)?.sync_all()?;
        Ok(copy)
    }

    /// Removes a copy whose sender has fallen silent. Blocks, but not for a piece that is being written.
    pub(crate) fn remove_if_idle(&self, now: Instant) {
        let Some(mut transfers) = self.transfers.try_lock() else { return };
        let silence_max = if self.replica.applied().number > transfers.applied {
            SILENCE_WITH_ENTRIES_MAX
        } else {
            SILENCE_MAX
        };
        if transfers.current.as_ref().is_some_and(|(_, last_piece)| now - *last_piece > silence_max)
        {
            drop(transfers.end());
        }
    }

    fn free_bytes(&self) -> u64 {
        self.replica.disk().map_or(u64::MAX, |disk| disk.free_bytes)
    }

    fn folder(&self, body: &mut &[u8]) -> io::Result<PathBuf> {
        Ok(self.dir.join(format!("received-{}", plain(body)?)))
    }
}

fn given_up() -> io::Error {
    io::Error::other("the node has given up this copy")
}

/// Takes a name that can't lead out of its folder.
fn plain<'a>(body: &mut &'a [u8]) -> io::Result<&'a str> {
    let name = text(body.take_bytes().map_err(damaged)?).map_err(damaged)?;
    let is_plain =
        Path::new(name).components().count() == 1 && !name.starts_with('.') && !name.contains('/');
    if is_plain { Ok(name) } else { Err(io::ErrorKind::InvalidInput.into()) }
}
