//! Defines `LocalMember`, a cluster node. It applies committed entries and forwards its clients'
//! writes to the leader. While it is the leader, it orders the writes of all nodes.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_embedded::{
    ChangeRetention,
    replication::{EngineReader, EngineWriter, Replica, mutant},
};
use kvstore_storage::{Budget, DiskShortage, ForwardedRequest, RejectionReason, StoreError};
use kvstore_types::{Outcome, RestoreBatch, RestoreOutcome, WriteBatch};
use openraft::{Instant as _, async_runtime::WatchReceiver as _};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::ClusterClock,
    health::contacts::MemberContacts,
    membership::{exclusion::ExclusionState, log_ends::LogEnds},
    raft::{
        leader::KnownLeader,
        quorum_log::QuorumLog,
        raft_types::{RaftVote, StoredMembership},
        read_rounds::ReadRounds,
        replication_receiver::ReplicationReceiver,
        state_machine::{Raft, StateMachine},
        timing::{RETRY_PAUSE, RaftTiming},
    },
    snapshot::SnapshotManager,
    transport::{
        batch_codec::{WireOutcome, WriteReply, decode_write_reply, encode_batch, encode_restore},
        messages::{RESTORE, WRITE},
        peer_connection::CallError,
        peers::{ConnectionPurpose, Peers},
    },
};

/// How long this node waits to apply a forwarded write locally before it responds anyway.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// A callback that returns the reason why this node cannot accept new connections, or `None` if it
/// can.
pub type ListenerProblem = Arc<dyn Fn() -> Option<String> + Send + Sync>;

pub(crate) struct LocalMember<E: Replica> {
    pub(crate) id: u64,
    pub(crate) engine: Arc<E>,
    pub(crate) reads: EngineReader<E>,
    pub(crate) raft: Raft,
    pub(crate) log: Arc<QuorumLog>,
    pub(crate) state: StateMachine,
    pub(crate) peers: Arc<Peers>,
    pub(crate) snapshots: SnapshotManager,
    pub(crate) receiver: ReplicationReceiver,
    pub(crate) contacts: MemberContacts,
    pub(crate) exclusion: ExclusionState,
    pub(crate) log_ends: Arc<LogEnds>,
    pub(crate) read_rounds: ReadRounds,
    pub(crate) timing: RaftTiming,
    pub(crate) change_retention: ChangeRetention,
    pub(crate) clock: ClusterClock,
    /// The reason why the cluster cannot be bootstrapped yet.
    pub(crate) bootstrap_blocker: Mutex<Option<String>>,
    /// Held while this node changes the voters.
    pub(crate) changing_voters: tokio::sync::Mutex<()>,
    /// The last leader whose log was checked for a fork (`divergence.rs`).
    pub(crate) checked_leader: Mutex<Option<RaftVote>>,
    /// Set while some voters are low on disk space and the other responding voters do not form a
    /// majority. New data is rejected then.
    pub(crate) quorum_shortage: Mutex<Option<DiskShortage>>,
    /// The memory budget for in-flight data.
    pub(crate) budget: Budget,
    pub(crate) leader: watch::Sender<KnownLeader>,
    /// The writer, which exists only while this node is the leader.
    pub(crate) writer: watch::Sender<Option<Arc<EngineWriter<E>>>>,
    /// The queue of forwarded requests for each message kind (`forwarding.rs`).
    pub(crate) forward_queues: Mutex<HashMap<u8, mpsc::Sender<ForwardedRequest>>>,
    pub(crate) stopping: CancellationToken,
    /// The node URLs that this node was configured with at startup.
    pub(crate) configured_urls: Vec<String>,
    pub(crate) listener_problem: Option<ListenerProblem>,
}

impl<E: Replica> LocalMember<E> {
    /// Submits a batch to the leader, which may be this node or another one.
    pub(crate) async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        let forward = |leader| self.forward(leader, WRITE, batch.weight(), || encode_batch(&batch));
        self.submit(
            batch.idempotency().is_some(),
            || self.write_locally(Arc::clone(&batch)),
            forward,
        )
        .await
    }

    /// Submits a restore batch to the leader. It is always safe to retry, because entries that
    /// already exist are not written again.
    pub(crate) async fn restore(
        &self,
        batch: Arc<RestoreBatch>,
    ) -> Result<RestoreOutcome, StoreError> {
        let forward =
            |leader| self.forward(leader, RESTORE, batch.weight(), || encode_restore(&batch));
        self.submit(true, || self.restore_locally(Arc::clone(&batch)), forward).await
    }

    pub(crate) async fn write_locally(&self, batch: Arc<WriteBatch>) -> WriteReply<Outcome> {
        self.with_writer(batch.frees_space(), |writer| async move {
            writer.write(batch, &self.reads).await
        })
        .await
    }

    pub(crate) async fn restore_locally(
        &self,
        batch: Arc<RestoreBatch>,
    ) -> WriteReply<RestoreOutcome> {
        self.with_writer(false, |writer| async move { writer.restore(batch).await }).await
    }

    async fn with_writer<T, F>(
        &self,
        frees_space: bool,
        write: impl FnOnce(Arc<EngineWriter<E>>) -> F,
    ) -> WriteReply<T>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let Some(writer) = self.local_writer() else { return WriteReply::NotLeader };
        if let Some(shortage) = self.quorum_shortage.lock().clone().filter(|_| !frees_space) {
            return WriteReply::Done(Err(shortage.into()));
        }
        // If a writer rejects a write because it is stopping, the write was not applied and can be
        // sent to the next leader.
        let is_stopping = |reason| {
            matches!(
                reason,
                RejectionReason::NoLeader
                    | RejectionReason::StoreFailed
                    | RejectionReason::ShuttingDown
            )
        };
        match write(writer).await {
            Err(error) if error.rejection_reason().is_some_and(is_stopping) => {
                WriteReply::NotLeader
            }
            result => {
                WriteReply::Done(result.map_err(|error| self.attribute_to_quorum_loss(error)))
            }
        }
    }

    /// Returns the membership that is in effect on this node.
    pub(crate) fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config)
    }

    pub(crate) fn voters(&self) -> Vec<u64> {
        self.membership().voter_ids().collect()
    }

    /// Returns whether the node with this ID is a voter or a learner.
    pub(crate) fn is_member(&self, id: u64) -> bool {
        self.membership().get_node(&id).is_some()
    }

    /// Returns the number of this node's cluster, or 0 until it has joined one.
    pub(crate) fn cluster_number(&self) -> u32 {
        self.log.feed.end().store
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(*self.leader.borrow(), KnownLeader::Local(_))
    }

    /// Returns this node's writer if this node is the leader and is allowed to serve.
    pub(crate) fn local_writer(&self) -> Option<Arc<EngineWriter<E>>> {
        let writer = self.writer.borrow().clone()?;
        (self.is_leader() && self.exclusion.rejection_reason().is_none()).then_some(writer)
    }

    /// Waits briefly until this node has applied `count` entries, so that a client sees its own
    /// forwarded write even in stale reads on this node.
    pub(crate) async fn wait_until_applied(&self, count: u64) {
        let mut applied = self.state.applied();
        let _ = timeout(CATCH_UP_MAX, applied.wait_for(|applied| *applied >= count)).await;
    }

    /// Changes the reason of `error` to `NoMajority` if no quorum has replied recently. The engine
    /// only sees that its commit is taking long, so it cannot distinguish a lost quorum from a slow
    /// disk.
    fn attribute_to_quorum_loss(&self, error: StoreError) -> StoreError {
        let acknowledged = self.raft.metrics().borrow_watched().last_quorum_acked;
        match error.rejection_reason() {
            _ if acknowledged.is_some_and(|at| at.elapsed() < self.timing.request() / 2) => error,
            Some(
                RejectionReason::WriteQueueFull
                | RejectionReason::WriteQueueTimeout
                | RejectionReason::WriteStalled,
            ) => RejectionReason::NoMajority.into(),
            None if !error.is_not_applied() => RejectionReason::NoMajority
                .outcome_unknown("the write was proposed but not confirmed"),
            _ => error,
        }
    }

    /// Retries a write locally or on the leader until it has an outcome. Set `is_idempotent` if the
    /// write is applied at most once, no matter how often it is sent.
    async fn submit<T, H, F>(
        &self,
        is_idempotent: bool,
        local: impl Fn() -> H,
        forward: impl Fn((u64, String)) -> F,
    ) -> Result<T, StoreError>
    where
        H: Future<Output = WriteReply<T>>,
        F: Future<Output = WriteReply<T>>,
    {
        let (deadline, mut uncertain) = (Instant::now() + self.timing.request(), None);
        loop {
            if let Some(reason) = self.unavailable_reason() {
                return Err(uncertain.unwrap_or_else(|| reason.into()));
            }
            let leader = self.leader.borrow().clone();
            let reply = if let KnownLeader::Remote { id, url, .. } = leader {
                forward((id, url)).await
            } else {
                local().await
            };
            match reply {
                WriteReply::Done(Err(error @ StoreError::Unknown(_))) if is_idempotent => {
                    uncertain = Some(error)
                }
                // Even if the retry was not applied, the first attempt may have been.
                WriteReply::Done(Err(error)) => return Err(uncertain.unwrap_or(error)),
                WriteReply::Done(result) => return result,
                WriteReply::NotLeader => {}
            }
            if Instant::now() >= deadline {
                return Err(uncertain.unwrap_or_else(|| self.leader_timeout_error()));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn forward<T: WireOutcome>(
        &self,
        (id, url): (u64, String),
        kind: u8,
        bytes: usize,
        encode: impl FnOnce() -> Bytes,
    ) -> WriteReply<T> {
        let Some(_reservation) = self.budget.reserve(bytes as u64) else {
            return WriteReply::Done(Err(RejectionReason::MemoryFull.into()));
        };
        match self.peers.call(id, &url, ConnectionPurpose::Writes, kind, encode()).await {
            // The leader could not decode the request and did nothing, because it runs an older
            // version that does not support this kind of write.
            Err(CallError::Rejected(reason)) => {
                WriteReply::Done(Err(RejectionReason::LeaderOutdated.caused_by(reason)))
            }
            Ok(reply) => match decode_write_reply(&reply) {
                Ok((reply, applied)) => {
                    self.wait_until_applied(applied).await;
                    if let WriteReply::Done(Err(error)) = reply {
                        WriteReply::Done(Err(error.at_node(&url)))
                    } else {
                        reply
                    }
                }
                Err(error) => WriteReply::Done(Err(RejectionReason::LeaderUnreachable
                    .outcome_unknown(format!("invalid reply: {error}")))),
            },
            Err(CallError::NotSent(_)) => WriteReply::NotLeader,
            Err(CallError::Lost) if mutant::is_enabled("errors-mean-not-applied") => {
                WriteReply::NotLeader
            }
            Err(error @ CallError::Lost) => {
                WriteReply::Done(Err(RejectionReason::LeaderUnreachable.outcome_unknown(error)))
            }
        }
    }
}
