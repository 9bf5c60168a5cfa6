//! Snapshots: copies of a node's contents, for nodes that need older entries than the log has.
//!
//! A copy is a checkpoint of the database. It is made once a node needs it, and so it may hold more than was announced: it says itself what it
//! holds. Its files go in pieces, each answered before the next one is sent; the last message has the copy installed.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use kvstore_storage::create_private_dir;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::type_config::alias::SnapshotOf;

use super::{
    codec::{MEMBERSHIP_NAME, decode_stored_membership, encode_stored_membership, put_log_id, put_vote, take_log_id, take_vote, text},
    link::CallError,
    messages::{FAILED, SNAPSHOT_END, SNAPSHOT_PIECE, decode_own_vote},
    peers::{Peers, Purpose},
    raft_types::{SnapshotMeta, Types, Vote, entry_id},
    replica::Replica,
};

const PIECE_BYTES: usize = 1 << 20;

pub(crate) type Snapshot = SnapshotOf<Types, SnapshotData>;

/// What a snapshot is made of.
#[derive(Clone)]
pub(crate) enum SnapshotData {
    /// The contents of the node that made it, whatever they are once they are copied.
    Live(Snapshots),
    /// Files that came from another node.
    Received(PathBuf),
}

/// Makes copies of a node's contents, and takes those of others.
#[derive(Clone)]
pub(crate) struct Snapshots {
    replica: Arc<dyn Replica>,
    /// Where copies lie until they are sent or installed.
    dir: PathBuf,
}

/// A copy, removed with this.
pub(crate) struct Copy {
    pub(crate) path: PathBuf,
    meta: SnapshotMeta,
}

impl Drop for Copy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "a copy could not be removed");
        }
    }
}

fn damaged(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn new_name(kind: &str) -> io::Result<String> {
    Ok(format!("{kind}-{:016x}", getrandom::u64().map_err(io::Error::other)?))
}

impl Snapshots {
    pub(crate) fn new(replica: Arc<dyn Replica>) -> Self {
        let dir = replica.checkpoints().unwrap_or_default();
        Self { replica, dir }
    }

    pub(crate) fn copy(&self) -> io::Result<Copy> {
        create_private_dir(&self.dir)?;
        let path = self.dir.join(new_name("snapshot")?);
        self.replica.checkpoint(&path).map_err(io::Error::other)?;
        let mut copy = Copy { path, meta: SnapshotMeta::default() };
        let (applied, membership) = self.replica.look_into(&copy.path, MEMBERSHIP_NAME).map_err(io::Error::other)?;
        let membership = membership.map(|bytes| decode_stored_membership(&bytes)).transpose().map_err(damaged)?;
        copy.meta = SnapshotMeta { last_log_id: entry_id(applied), last_membership: membership.unwrap_or_default() };
        Ok(copy)
    }

    /// Sends a copy to a node, and gives that node's vote.
    pub(crate) async fn send(&self, vote: Vote, peers: &Peers, id: u64, url: &str) -> io::Result<Vote> {
        let snapshots = self.clone();
        let copy = tokio::task::spawn_blocking(move || snapshots.copy()).await.map_err(io::Error::other)??;
        let session = copy.path.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
        tracing::info!(node = url, at = ?copy.meta.last_log_id, "another node gets a copy of the contents: the log does not reach back to where it is");
        let call = async |kind, body: Vec<u8>| match peers.call(id, url, Purpose::Snapshots, kind, body.into()).await {
            Ok(answer) if answer.kind == FAILED => Err(io::Error::other(String::from_utf8_lossy(&answer.body).into_owned())),
            Ok(answer) => Ok(answer.body),
            Err(error @ (CallError::NotSent(_) | CallError::Lost)) => Err(io::Error::other(error)),
        };
        for file in fs::read_dir(&copy.path)? {
            let file = file?;
            let (mut from, mut offset) = (File::open(file.path())?, 0);
            loop {
                let mut piece = Vec::with_capacity(PIECE_BYTES + 256);
                piece.put_bytes(session.as_bytes());
                piece.put_bytes(file.file_name().to_string_lossy().as_bytes());
                piece.put_varint(offset);
                let head = piece.len();
                from.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
                let read = piece.len() - head;
                // An empty file is a file too.
                if read == 0 && offset > 0 {
                    break;
                }
                call(SNAPSHOT_PIECE, piece).await?;
                offset += read as u64;
                if read < PIECE_BYTES {
                    break;
                }
            }
        }
        let mut end = Vec::new();
        end.put_bytes(session.as_bytes());
        put_vote(&mut end, Some(&vote));
        put_log_id(&mut end, copy.meta.last_log_id.as_ref());
        end.extend_from_slice(&encode_stored_membership(&copy.meta.last_membership));
        decode_own_vote(&call(SNAPSHOT_END, end).await?).map_err(damaged)
    }

    /// Writes a piece of a file that another node sends.
    pub(crate) fn take_piece(&self, mut body: &[u8]) -> io::Result<()> {
        let body = &mut body;
        let session = self.received(body)?;
        let name = plain(text(body.take_bytes().map_err(damaged)?).map_err(damaged)?)?;
        let offset = body.take_varint().map_err(damaged)?;
        create_private_dir(&session)?;
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(session.join(name))?;
        file.write_all_at(body, offset)
    }

    /// The snapshot that has come, and the vote of the node that sent it.
    pub(crate) fn finish(&self, body: &Bytes) -> io::Result<(Vote, Snapshot)> {
        let mut rest = &body[..];
        let session = self.received(&mut rest)?;
        let vote = take_vote(&mut rest).map_err(damaged)?.ok_or(io::ErrorKind::InvalidData)?;
        let last_log_id = take_log_id(&mut rest).map_err(damaged)?;
        let last_membership = decode_stored_membership(rest).map_err(damaged)?;
        for file in fs::read_dir(&session)? {
            File::open(file?.path())?.sync_all()?;
        }
        File::open(&session)?.sync_all()?;
        Ok((vote, Snapshot { meta: SnapshotMeta { last_log_id, last_membership }, snapshot: SnapshotData::Received(session) }))
    }

    fn received(&self, body: &mut &[u8]) -> io::Result<PathBuf> {
        let session = plain(text(body.take_bytes().map_err(damaged)?).map_err(damaged)?)?;
        Ok(self.dir.join(format!("received-{session}")))
    }
}

/// A name that can't lead out of its folder.
fn plain(name: &str) -> io::Result<&str> {
    let is_plain = Path::new(name).components().count() == 1 && !name.starts_with('.') && !name.contains('/');
    if is_plain { Ok(name) } else { Err(io::ErrorKind::InvalidInput.into()) }
}
