//! Raft snapshots, which bring a node up to date if it needs entries that have been purged from the
//! log.
//!
//! A snapshot is a database checkpoint. When Raft builds a snapshot, it only records the last
//! applied entry. The checkpoint is created later, when a node needs it, so it may also contain
//! newer entries. The sender therefore reads the metadata from the checkpoint itself. The sender
//! waits for the reply to each message before it sends the next one:
//!
//! ```text
//! offer   size of the SST files                    the receiver checks its free disk space
//! chunk   session, file name, offset, bytes        the sender verifies its files concurrently
//! end     session, vote, last entry, membership    the receiver verifies and installs the files
//! ```
//!
//! If the sender's own files fail their checksums, it aborts the transfer and reports itself as
//! corrupt.

mod inbox;
mod send;
mod snapshot_dir;

use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, SnapshotOrigin};
use kvstore_storage::create_private_dir;
use kvstore_types::encoding::Writer as _;
use openraft::type_config::alias::SnapshotOf;

pub(crate) use self::send::SnapshotRecipient;
use self::{
    inbox::SnapshotInbox,
    snapshot_dir::{SnapshotDir, invalid_data},
};
use super::raft_log::RaftLog;
use crate::{
    raft_types::{
        LogId, RaftVote, SnapshotMeta, StoredMembership, Types,
        codec::{
            MEMBERSHIP_META_KEY, decode_stored_membership, encode_stored_membership, encoded,
            put_log_id, put_vote, take_log_id, take_required_vote,
        },
        entry_id,
    },
    transport::messages::{SNAPSHOT_END, SNAPSHOT_OFFER},
};

pub(crate) type RaftSnapshot = SnapshotOf<Types, SnapshotData>;

/// The source of a snapshot's data.
#[derive(Clone)]
pub(crate) enum SnapshotData {
    /// The live data of the local node. The checkpoint is only created when it is needed.
    Live(SnapshotManager),
    /// Files received from another node.
    Received(Arc<SnapshotDir>),
}

/// Creates and sends this node's snapshots, and receives snapshots from other nodes.
#[derive(Clone)]
pub(crate) struct SnapshotManager {
    replica: Arc<dyn Replica>,
    /// The directory that holds snapshots until they are sent or installed.
    dir: PathBuf,
    pub(crate) inbox: Arc<SnapshotInbox>,
}

impl SnapshotManager {
    pub(crate) fn new(replica: Arc<dyn Replica>) -> Self {
        let dir = replica.checkpoint_dir().unwrap_or_default();
        Self {
            inbox: Arc::new(SnapshotInbox::new(Arc::clone(&replica), dir.clone())),
            replica,
            dir,
        }
    }

    /// Creates a checkpoint of this node's data. Blocks.
    pub(crate) fn checkpoint(&self) -> io::Result<SnapshotDir> {
        create_private_dir(&self.dir)?;
        let name = format!("snapshot-{:016x}", getrandom::u64().map_err(io::Error::other)?);
        let checkpoint = SnapshotDir { path: self.dir.join(name) };
        self.replica.checkpoint(&checkpoint.path).map_err(io::Error::other)?;
        Ok(checkpoint)
    }

    /// Sends a snapshot to a node and returns that node's vote. `announced` is the last entry of
    /// the snapshot according to Raft. Raft resumes replication with the entry after it, so the log
    /// is retained from there.
    pub(crate) async fn send(
        &self,
        vote: RaftVote,
        announced: Option<LogId>,
        log: &RaftLog,
        mut recipient: SnapshotRecipient<'_>,
    ) -> io::Result<RaftVote> {
        // A checkpoint flushes the write buffers, so first check that the node is reachable and has
        // enough disk space.
        recipient.ping().await?;

        let retention_guard = log.followers().begin_snapshot_transfer(announced);
        let bytes = self.replica.disk_usage().map_or(0, |disk| disk.data_bytes);
        let offer_and_transfer = async {
            recipient.call(SNAPSHOT_OFFER, encoded(|out| out.put_varint(bytes))).await?;
            self.transfer(vote, bytes, &recipient).await
        };
        let sent = tokio::select! {
            sent = offer_and_transfer => sent,
            () = log.followers().wait_until_discarded(announced) => {
                Err(io::Error::other("the log exceeded its retention limit during the snapshot \
                    transfer: either writes arrive faster than the connection can transfer them, \
                    or this node is low on disk space"))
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

    /// Creates a checkpoint, sends its files and the end message, and returns the recipient's vote.
    async fn transfer(
        &self,
        vote: RaftVote,
        bytes: u64,
        recipient: &SnapshotRecipient<'_>,
    ) -> io::Result<RaftVote> {
        if let Some(corruption) = self.replica.corruption() {
            return Err(io::Error::other(format!(
                "this node cannot send a snapshot because its data is corrupt ({corruption})"
            )));
        }

        let snapshots = self.clone();
        let created = tokio::task::spawn_blocking(move || snapshots.checkpoint()).await;
        let checkpoint = Arc::new(created.map_err(io::Error::other)??);

        let entries = self.replica.applied().number;
        tracing::info!(
            node = recipient.url,
            entries,
            bytes,
            "sending a snapshot to a node that needs entries that are no longer in the log"
        );
        tokio::try_join!(
            checkpoint.verify(&self.replica, SnapshotOrigin::ThisNode),
            recipient.send_files(&checkpoint)
        )?;

        let meta = tokio::task::block_in_place(|| self.read_meta(&checkpoint))?;
        let end = encode_end(&checkpoint, vote, &meta);
        let reply = recipient.call_with_verification(SNAPSHOT_END, end, bytes).await?;
        take_required_vote(&mut &reply[..]).map_err(invalid_data)
    }

    fn read_meta(&self, checkpoint: &SnapshotDir) -> io::Result<SnapshotMeta> {
        let (applied, membership) = self
            .replica
            .inspect_snapshot(&checkpoint.path, MEMBERSHIP_META_KEY)
            .map_err(io::Error::other)?;

        // A node that has not applied a membership has none in its metadata.
        let last_membership = match membership {
            Some(bytes) => decode_stored_membership(&bytes).map_err(invalid_data)?,
            None => StoredMembership::default(),
        };
        Ok(SnapshotMeta { last_log_id: entry_id(applied), last_membership })
    }

    /// Completes a transfer by syncing and verifying the received files. Returns the sender's vote
    /// and the snapshot.
    pub(crate) async fn finish(&self, body: &Bytes) -> io::Result<(RaftVote, RaftSnapshot)> {
        let rest = &mut &body[..];
        let checkpoint = Arc::new(tokio::task::block_in_place(|| self.inbox.take_snapshot(rest))?);

        let vote = take_required_vote(rest).map_err(invalid_data)?;
        let last_log_id = take_log_id(rest).map_err(invalid_data)?;
        let last_membership = decode_stored_membership(rest).map_err(invalid_data)?;

        if let Err(error) = checkpoint.verify(&self.replica, SnapshotOrigin::OtherNode).await {
            tracing::error!(%error, "a snapshot from another node failed verification and was not \
                installed");
            return Err(error);
        }

        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok((vote, RaftSnapshot { meta, snapshot: SnapshotData::Received(checkpoint) }))
    }
}

/// Encodes the message that ends the transfer of `checkpoint`.
fn encode_end(checkpoint: &SnapshotDir, vote: RaftVote, meta: &SnapshotMeta) -> Bytes {
    let mut out = Vec::new();
    out.put_bytes(checkpoint.session().as_bytes());
    put_vote(&mut out, Some(&vote));
    put_log_id(&mut out, meta.last_log_id.as_ref());
    out.extend_from_slice(&encode_stored_membership(&meta.last_membership));
    out.into()
}
