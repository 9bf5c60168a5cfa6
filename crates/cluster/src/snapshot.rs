//! Snapshots: copies of a node's contents, for nodes that need older entries than the log has.
//!
//! A copy is a checkpoint of the database. It is made once a node needs it, and so it may hold more than was announced: it says itself what it
//! holds. Each call is answered before the next one is sent:
//!
//! ```text
//! offer   size of the tables                        the node has room for them beside its own
//! piece   session, file name, offset, bytes         meanwhile the sender verifies its files
//! end     session, vote, last entry, membership     the node verifies what it got, and installs it
//! ```

mod copy;
mod inbox;
mod send;

use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use kvstore_embedded::replication::{CopyOrigin, Replica};
use kvstore_storage::create_private_dir;
use kvstore_types::encoding::Writer as _;
use openraft::type_config::alias::SnapshotOf;

pub(crate) use self::send::Recipient;
use self::{
    copy::{Copy, damaged},
    inbox::Inbox,
};
use crate::{
    raft::{
        codec::{
            MEMBERSHIP_NAME, decode_stored_membership, encode_stored_membership, encoded,
            put_log_id, put_vote, take_cast_vote, take_log_id,
        },
        raft_log::RaftLog,
        raft_types::{LogId, SnapshotMeta, Types, Vote, entry_id},
    },
    transport::messages::{SNAPSHOT_END, SNAPSHOT_OFFER},
};

pub(crate) type Snapshot = SnapshotOf<Types, SnapshotData>;

/// What a snapshot is made of.
#[derive(Clone)]
pub(crate) enum SnapshotData {
    /// The contents of the node that made it, whatever they are once they are copied.
    Live(Snapshots),
    /// Files that came from another node.
    Received(Arc<Copy>),
}

/// Makes copies of a node's contents, and takes those of others.
#[derive(Clone)]
pub(crate) struct Snapshots {
    replica: Arc<dyn Replica>,
    /// Where copies lie until they are sent or installed.
    dir: PathBuf,
    pub(crate) inbox: Arc<Inbox>,
}

impl Snapshots {
    pub(crate) fn new(replica: Arc<dyn Replica>) -> Self {
        let dir = replica.checkpoints().unwrap_or_default();
        Self { inbox: Arc::new(Inbox::new(Arc::clone(&replica), dir.clone())), replica, dir }
    }

    /// Makes a copy. Blocks.
    pub(crate) fn copy(&self) -> io::Result<Copy> {
        create_private_dir(&self.dir)?;
        let copy = Copy {
            path: self
                .dir
                .join(format!("snapshot-{:016x}", getrandom::u64().map_err(io::Error::other)?)),
        };
        self.replica.checkpoint(&copy.path).map_err(io::Error::other)?;
        Ok(copy)
    }

    /// Sends a copy to a node, and gives that node's vote. Raft goes on with the entry after `announced`, so the log is held from there.
    pub(crate) async fn send(
        &self,
        vote: Vote,
        announced: Option<LogId>,
        log: &RaftLog,
        mut to: Recipient<'_>,
    ) -> io::Result<Vote> {
        // A checkpoint flushes the write buffers: none is made for a node that is away or has no room.
        to.reach().await?;
        let under_way = log.followers().begin_copy(announced);
        let bytes = self
            .replica
            .disk()
            .map_or(0, |disk| disk.used_bytes)
            .saturating_sub(log.figures().bytes());
        let sent = async {
            to.call(SNAPSHOT_OFFER, encoded(|out| out.put_varint(bytes)), 0).await?;
            self.transfer(vote, bytes, &to).await
        };
        let sent = tokio::select! {
            sent = sent => sent,
            () = log.followers().given_up(announced) => {
                Err(io::Error::other("the log outgrew what is kept for a copy: writes come faster than the link takes them, or this disk is short of room"))
            }
        };
        match &sent {
            Ok(_) => log.followers().end_copy(to.id, under_way),
            Err(error) => {
                drop(under_way);
                to.back_off(error).await;
            }
        }
        sent
    }

    async fn transfer(&self, vote: Vote, bytes: u64, to: &Recipient<'_>) -> io::Result<Vote> {
        if let Some(what) = self.replica.damage() {
            return Err(io::Error::other(format!(
                "this node is damaged ({what}), and gives no copy"
            )));
        }
        let snapshots = self.clone();
        let copy = Arc::new(
            tokio::task::spawn_blocking(move || snapshots.copy())
                .await
                .map_err(io::Error::other)??,
        );
        let (node, entries) = (to.url, self.replica.applied().number);
        tracing::info!(
            node,
            entries,
            bytes,
            "another node gets a copy of the contents: the log does not reach back to where it is"
        );
        tokio::try_join!(copy.verify(&self.replica, CopyOrigin::ThisNode), to.send_files(&copy))?;
        let meta = tokio::task::block_in_place(|| self.meta_of(&copy))?;
        let mut end = Vec::new();
        end.put_bytes(copy.session().as_bytes());
        put_vote(&mut end, Some(&vote));
        put_log_id(&mut end, meta.last_log_id.as_ref());
        end.extend_from_slice(&encode_stored_membership(&meta.last_membership));
        take_cast_vote(&mut &to.call(SNAPSHOT_END, end.into(), bytes).await?[..]).map_err(damaged)
    }

    fn meta_of(&self, copy: &Copy) -> io::Result<SnapshotMeta> {
        let (applied, membership) =
            self.replica.look_into(&copy.path, MEMBERSHIP_NAME).map_err(io::Error::other)?;
        let membership = membership
            .map(|bytes| decode_stored_membership(&bytes))
            .transpose()
            .map_err(damaged)?;
        Ok(SnapshotMeta {
            last_log_id: entry_id(applied),
            last_membership: membership.unwrap_or_default(),
        })
    }

    /// The snapshot that has come, once it is on disk and verified, and the vote of the node that sent it.
    pub(crate) async fn finish(&self, body: &Bytes) -> io::Result<(Vote, Snapshot)> {
        let rest = &mut &body[..];
        let copy = Arc::new(tokio::task::block_in_place(|| self.inbox.take_copy(rest))?);
        let vote = take_cast_vote(rest).map_err(damaged)?;
        let last_log_id = take_log_id(rest).map_err(damaged)?;
        let last_membership = decode_stored_membership(rest).map_err(damaged)?;
        if let Err(error) = copy.verify(&self.replica, CopyOrigin::OtherNode).await {
            tracing::error!(%error, "a copy from another node fails its check, and is not installed");
            return Err(error);
        }
        Ok((
            vote,
            Snapshot {
                meta: SnapshotMeta { last_log_id, last_membership },
                snapshot: SnapshotData::Received(copy),
            },
        ))
    }
}
