//! Raft's calls to other nodes, over links.

use std::{future::Future, sync::Arc};

use bytes::Bytes;
use kvstore_types::DecodeError;
use openraft::{
    AnyError, BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
};
use tokio::time::timeout;

use crate::mutant;

use super::{
    link::CallError,
    messages::{self, APPEND, FAILED, PRE_VOTE, TRANSFER, VOTE},
    peers::{Peers, Purpose},
    raft_types::{Types, Vote},
    snapshot::{Snapshot, SnapshotData, Snapshots},
};

/// Makes connections for Raft.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) peers: Arc<Peers>,
    pub(crate) snapshots: Snapshots,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, id: u64, node: &BasicNode) -> Connection {
        Connection { peers: Arc::clone(&self.peers), snapshots: self.snapshots.clone(), id, url: node.addr.clone() }
    }
}

/// The way to one node.
pub(crate) struct Connection {
    peers: Arc<Peers>,
    snapshots: Snapshots,
    id: u64,
    url: String,
}

fn unreachable(error: &CallError) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
}

fn garbled(error: DecodeError) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}

impl Connection {
    async fn call(&self, purpose: Purpose, kind: u8, body: Bytes) -> Result<Bytes, RPCError<Types>> {
        let answer = self.peers.call(self.id, &self.url, purpose, kind, body).await.map_err(|error| unreachable(&error))?;
        if answer.kind == FAILED {
            let reason = String::from_utf8_lossy(&answer.body).into_owned();
            return Err(RPCError::Network(NetworkError::new(&AnyError::error(reason))));
        }
        Ok(answer.body)
    }

    /// A call that is of no use once its time is over.
    async fn call_within(&self, kind: u8, body: Bytes, option: &RPCOption) -> Result<Bytes, RPCError<Types>> {
        let called = timeout(option.soft_ttl(), self.call(Purpose::Control, kind, body)).await;
        called.unwrap_or_else(|_| Err(unreachable(&CallError::Lost)))
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let body = messages::encode_append(&request);
        let answer = if request.entries.is_empty() || mutant::is("appends-within-a-heartbeat") {
            self.call_within(APPEND, body, &option).await?
        } else {
            // It takes as long as it takes: a node that is gone is found out by its silence.
            self.call(Purpose::Entries, APPEND, body).await?
        };
        messages::decode_appended(&answer).map_err(garbled)
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let answer = self.call_within(VOTE, messages::encode_vote(&request), &option).await?;
        messages::decode_voted(&answer).map_err(garbled)
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let answer = self.call_within(PRE_VOTE, messages::encode_vote(&request), &option).await?;
        messages::decode_voted(&answer).map_err(garbled)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        _: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let unreachable = |error: std::io::Error| StreamingError::Unreachable(Unreachable::new(&error));
        tokio::select! {
            sent = self.snapshots.send(vote, &self.peers, self.id, &self.url) => sent.map(SnapshotResponse::new).map_err(unreachable),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.call_within(TRANSFER, messages::encode_transfer(&request), &option).await?;
        Ok(Ok(()))
    }
}
