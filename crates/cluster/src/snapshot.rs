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

mod inbox;
mod send;
mod snapshot_dir;

use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, SnapshotOrigin};
use kvstore_storage::create_private_dir;
use kvstore_types::encoding::Writer as _;
use openraft::type_config::alias::SnapshotOf;

pub(crate) use self::send::Recipient;
use self::{
    inbox::Inbox,
    snapshot_dir::{SnapshotDir, invalid_data},
};
use crate::{
    raft::{
        codec::{
            MEMBERSHIP_NAME, decode_stored_membership, encode_stored_membership, encoded,
            put_log_id, put_vote, take_log_id, take_required_vote,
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
    Received(Arc<SnapshotDir>),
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
        let dir = replica.checkpoint_dir().unwrap_or_default();
        Self { inbox: Arc::new(Inbox::new(Arc::clone(&replica), dir.clone())), replica, dir }
    }

    /// Makes a copy. Blocks.
    pub(crate) fn checkpoint(&self) -> io::Result<SnapshotDir> {
        create_private_dir(&self.dir)?;
        let checkpoint = SnapshotDir {
            path: self
                .dir
                .join(format!("snapshot-{:016x}", getrandom::u64().map_err(io::Error::other)?)),
        };
        self.replica.checkpoint(&checkpoint.path).map_err(io::Error::other)?;
        Ok(checkpoint)
    }

    /// Sends a copy to a node, and gives that node's vote. Raft goes on with the entry after `announced`, so the log is held from there.
    pub(crate) async fn send(
        &self,
        vote: Vote,
        announced: Option<LogId>,
        log: &RaftLog,
        mut recipient: Recipient<'_>,
    ) -> io::Result<Vote> {
        // A checkpoint flushes the write buffers: none is made for a node that is away or has no room.
        recipient.ping().await?;
        let retention_guard = log.followers().begin_snapshot_transfer(announced);
        let bytes = self
            .replica
            .disk_usage()
            .map_or(0, |disk| disk.used_bytes)
            .saturating_sub(log.stats().bytes());
        let sent = async {
            recipient.call(SNAPSHOT_OFFER, encoded(|out| out.put_varint(bytes)), 0).await?;
            self.transfer(vote, bytes, &recipient).await
        };
        let sent = tokio::select! {
            sent = sent => sent,
            () = log.followers().wait_until_discarded(announced) => {
                Err(io::Error::other("the log outgrew what is kept for a copy: writes come faster than the link takes them, or this disk is short of room"))
            }
        };
        match &sent {
            Ok(_) => log.followers().finish_snapshot_transfer(recipient.id, retention_guard),
            Err(error) => {
                drop(retention_guard);
                recipient.back_off(error).await;
            }
        }
        sent
    }

    async fn transfer(
        &self,
        vote: Vote,
        bytes: u64,
        recipient: &Recipient<'_>,
    ) -> io::Result<Vote> {
        if let Some(corruption) = self.replica.corruption() {
            return Err(io::Error::other(format!(
                "this node is damaged ({corruption}), and gives no copy"
            )));
        }
        let snapshots = self.clone();
        let checkpoint = Arc::new(
            tokio::task::spawn_blocking(move || snapshots.checkpoint())
                .await
                .map_err(io::Error::other)??,
        );
        let (node, entries) = (recipient.url, self.replica.applied().number);
        tracing::info!(
            node,
            entries,
            bytes,
            "another node gets a copy of the contents: the log does not reach back to where it is"
        );
        tokio::try_join!(
            checkpoint.verify(&self.replica, SnapshotOrigin::ThisNode),
            recipient.send_files(&checkpoint)
        )?;
        let meta = tokio::task::block_in_place(|| self.read_meta(&checkpoint))?;
        let mut end = Vec::new();
        end.put_bytes(checkpoint.session().as_bytes());
        put_vote(&mut end, Some(&vote));
        put_log_id(&mut end, meta.last_log_id.as_ref());
        end.extend_from_slice(&encode_stored_membership(&meta.last_membership));
        take_required_vote(&mut &recipient.call(SNAPSHOT_END, end.into(), bytes).await?[..])
            .map_err(invalid_data)
    }

    fn read_meta(&self, checkpoint: &SnapshotDir) -> io::Result<SnapshotMeta> {
        let (applied, membership) = self
            .replica
            .inspect_snapshot(&checkpoint.path, MEMBERSHIP_NAME)
            .map_err(io::Error::other)?;
        let membership = membership
            .map(|bytes| decode_stored_membership(&bytes))
            .transpose()
            .map_err(invalid_data)?;
        Ok(SnapshotMeta {
            last_log_id: entry_id(applied),
            last_membership: membership.unwrap_or_default(),
        })
    }

    /// The snapshot that has come, once it is on disk and verified, and the vote of the node that sent it.
    pub(crate) async fn finish(&self, body: &Bytes) -> io::Result<(Vote, Snapshot)> {
        let rest = &mut &body[..];
        let checkpoint = Arc::new(tokio::task::block_in_place(|| self.inbox.take_snapshot(rest))?);
        let vote = take_required_vote(rest).map_err(invalid_data)?;
        let last_log_id = take_log_id(rest).map_err(invalid_data)?;
        let last_membership = decode_stored_membership(rest).map_err(invalid_data)?;
        if let Err(error) = checkpoint.verify(&self.replica, SnapshotOrigin::OtherNode).await {
            tracing::error!(%error, "a copy from another node fails its check, and is not installed");
            return Err(error);
        }
        Ok((
            vote,
            Snapshot {
                meta: SnapshotMeta { last_log_id, last_membership },
                snapshot: SnapshotData::Received(checkpoint),
            },
        ))
    }
}
