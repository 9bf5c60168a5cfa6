//! Raft's calls to other nodes, over links.

use std::{
    future::Future,
    sync::Arc,
    time::{Duration, Instant},
};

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
    raft_log::RaftLog,
    raft_types::{Types, Vote},
    snapshot::{Recipient, Snapshot, SnapshotData, Snapshots},
};

/// How long a voter counts as slow after a vote that came too late, and how long its early vote is waited for.
const SLOW_VOTER: Duration = Duration::from_secs(5);

/// Ids are random, so none is this one.
const NO_NODE: u64 = 0;

/// Makes connections for Raft.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) peers: Arc<Peers>,
    pub(crate) snapshots: Snapshots,
    pub(crate) log: RaftLog,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, id: u64, node: &BasicNode) -> Connection {
        let Self { peers, snapshots, log } = self.clone();
        Connection { peers, snapshots, log, failed_copies: 0, id, url: node.addr.clone() }
    }
}

/// The way to one node.
pub(crate) struct Connection {
    peers: Arc<Peers>,
    snapshots: Snapshots,
    log: RaftLog,
    /// Tries to send the node a copy that failed in a row.
    failed_copies: u32,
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
    /// A peer's vote as Raft may see it. One for this node in a term that it has not begun, as after an early request (see `pre_vote`), becomes
    /// an abstention: the library would adopt it, and go on leading or campaigning in the earlier term.
    pub(super) fn disowned(&self, vote: Vote, own: &Vote) -> Vote {
        let is_ahead = vote.leader_id.voted_for == own.leader_id.voted_for && vote.leader_id.term > self.log.term();
        if is_ahead { Vote::new(vote.leader_id.term, NO_NODE) } else { vote }
    }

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
        // The library reads the commit index after it has checked its term, so it may be that of a later one.
        if self.log.term() > request.vote.leader_id.term {
            return Err(unreachable(&CallError::NotSent("this node's term is over".into())));
        }
        let body = messages::encode_append(&request);
        let answer = if request.entries.is_empty() || mutant::is("appends-within-a-heartbeat") {
            self.call_within(APPEND, body, &option).await?
        } else {
            // A node that is gone is found out by its silence. Raft purges nothing that a call under way may need, so that has to end.
            tokio::select! {
                biased;
                () = self.log.followers().given_up(request.prev_log_id) => return Err(unreachable(&CallError::Lost)),
                answer = self.call(Purpose::Entries, APPEND, body) => answer?,
            }
        };
        let (answer, is_short_of_room) = messages::decode_appended(&answer).map_err(garbled)?;
        self.log.followers().answered(self.id, &request, &answer, is_short_of_room);
        Ok(match answer {
            AppendEntriesResponse::HigherVote(vote) => AppendEntriesResponse::HigherVote(self.disowned(vote, &request.vote)),
            answer => answer,
        })
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.peers.note_vote(self.id, Some(Instant::now()));
        let called = timeout(option.soft_ttl(), self.call(Purpose::Control, VOTE, messages::encode_vote(&request))).await;
        let answered = called.map_err(|_| unreachable(&CallError::Lost))?;
        self.peers.note_vote(self.id, None);
        let answer = messages::decode_voted(&answered?).map_err(garbled)?;
        Ok(VoteResponse { vote: self.disowned(answer.vote, &request.vote), ..answer })
    }

    /// Raft waits for a vote no longer than its shortest election timeout, which a voter with a slow disk misses in each term. Such a voter is
    /// asked for its vote before the election begins, and has it on disk when Raft asks again. An early request is safe: the voter decides it as
    /// any other, and only the answer to Raft's own counts.
    async fn pre_vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let body = messages::encode_vote(&request);
        let answer = messages::decode_voted(&self.call_within(PRE_VOTE, body.clone(), &option).await?).map_err(garbled)?;
        let is_slow = self.peers.unanswered_vote(self.id).is_some_and(|begun| begun.elapsed() < SLOW_VOTER);
        if is_slow && answer.vote_granted && answer.vote != request.vote {
            let (peers, id, url) = (Arc::clone(&self.peers), self.id, self.url.clone());
            // Raft drops this future at its timeout.
            let early = tokio::spawn(async move { timeout(SLOW_VOTER, peers.call(id, &url, Purpose::Control, VOTE, body)).await });
            let _ = early.await;
        }
        Ok(VoteResponse { vote: self.disowned(answer.vote, &request.vote), ..answer })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let unreachable = |error: std::io::Error| StreamingError::Unreachable(Unreachable::new(&error));
        let to = Recipient { peers: &self.peers, id: self.id, url: &self.url, failures: &mut self.failed_copies };
        let answer = tokio::select! {
            sent = self.snapshots.send(vote, snapshot.meta.last_log_id, &self.log, to) => sent.map_err(unreachable)?,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        Ok(SnapshotResponse::new(self.disowned(answer, &vote)))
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
