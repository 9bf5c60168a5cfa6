//! Implements openraft's network traits on top of the peer connections.

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_embedded::replication::deliberate_bug;
use kvstore_types::DecodeError;
use openraft::{
    BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::time::timeout;

use super::{
    log_ends::LogEnds,
    raft_log::RaftLog,
    snapshot::{RaftSnapshot, SnapshotData, SnapshotManager, SnapshotRecipient},
};
use crate::{
    raft_types::{RaftVote, Types},
    transport::{
        messages::{self, APPEND, PRE_VOTE, TRANSFER_LEADER, VOTE},
        peer_connection::CallError,
        peers::{ConnectionPurpose, Peers},
    },
};

/// Creates a [`RaftClient`] for each peer.
#[derive(Clone)]
pub(crate) struct PeerNetwork {
    pub(crate) peers: Arc<Peers>,
    pub(crate) snapshots: SnapshotManager,
    pub(crate) log: RaftLog,
    /// For each member, the last committed entry that it is known to have had on disk. Votes and
    /// appends carry the recipient's entry, which reveals a disk that was restored from an older
    /// image.
    pub(crate) log_ends: Arc<LogEnds>,
    /// The timeout of votes and heartbeats. It must exceed the time in which a follower syncs a new
    /// leader's vote, because a leader that gets no reply stops sending for a while.
    pub(crate) timeout: Duration,
}

impl RaftNetworkFactory<Types> for PeerNetwork {
    type Network = RaftClient;

    async fn new_client(&mut self, id: u64, node: &BasicNode) -> RaftClient {
        RaftClient { network: self.clone(), snapshot_failures: 0, id, url: node.addr.clone() }
    }
}

/// Sends Raft RPCs to one peer.
pub(crate) struct RaftClient {
    network: PeerNetwork,
    /// The number of consecutive failed attempts to send a snapshot to the peer.
    snapshot_failures: u32,
    id: u64,
    url: String,
}

fn to_rpc_error(error: CallError) -> RPCError<Types> {
    match error {
        CallError::Rejected(_) => RPCError::Network(NetworkError::new(&error)),
        CallError::NotSent(_) | CallError::Lost => RPCError::Unreachable(Unreachable::new(&error)),
    }
}

fn invalid_reply(error: DecodeError) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftClient {
    /// Sends a small request on the control connection. The timeout is applied here, because Raft
    /// would wait for the reply indefinitely.
    async fn call(&self, kind: u8, body: Bytes) -> Result<Bytes, RPCError<Types>> {
        let reply =
            self.network.peers.call(self.id, &self.url, ConnectionPurpose::Control, kind, body);
        let reply = timeout(self.network.timeout, reply).await.unwrap_or(Err(CallError::Lost));
        reply.map_err(to_rpc_error)
    }

    async fn request_vote(
        &self,
        kind: u8,
        request: &VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let body = messages::encode_vote(request, self.network.log_ends.get(self.id));
        let reply = self.call(kind, body).await?;
        messages::decode_vote_reply(&reply).map_err(invalid_reply)
    }
}

impl RaftNetworkV2<Types> for RaftClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let PeerNetwork { peers, log, log_ends, .. } = &self.network;
        let body = messages::encode_append(&request, log_ends.get(self.id));

        let is_heartbeat = request.entries.is_empty();
        let reply = if is_heartbeat || deliberate_bug::is_enabled("appends-within-a-heartbeat") {
            self.call(APPEND, body).await?
        } else {
            // This call needs no timeout, because the connection closes if the peer goes silent.
            // However, Raft does not purge entries that an in-flight call may need, so the call
            // must be canceled if the leader stops retaining entries for this follower.
            let discarded = log.followers().wait_until_discarded(request.prev_log_id);
            let purpose = ConnectionPurpose::Entries;
            let reply = tokio::select! {
                biased;
                () = discarded => Err(CallError::Lost),
                reply = peers.call(self.id, &self.url, purpose, APPEND, body) => reply,
            };
            reply.map_err(to_rpc_error)?
        };

        let reply = messages::decode_append_reply(&reply, &request).map_err(invalid_reply)?;
        if let Ok(accepted) = reply {
            log.followers().record_accepted(self.id, &request);
            // The follower has now synced `accepted`, but `log_ends` has only committed entries.
            log_ends.advance(self.id, accepted.min(request.leader_commit));
        }
        Ok(reply)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(VOTE, &request).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(PRE_VOTE, &request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let PeerNetwork { peers, snapshots, log, .. } = &self.network;
        let recipient = SnapshotRecipient {
            peers,
            id: self.id,
            url: &self.url,
            failures: &mut self.snapshot_failures,
        };

        tokio::select! {
            sent = snapshots.send(vote, snapshot.meta.last_log_id, log, recipient) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.call(TRANSFER_LEADER, messages::encode_transfer(&request)).await.map(|_| Ok(()))
    }
}
