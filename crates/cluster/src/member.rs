//! Defines `LocalMember`, a cluster node. It applies committed entries and forwards its clients'
//! writes to the leader. While it is the leader, it orders the writes of all nodes.
//!
//! This file holds the node's shared state. The modules under `raft`, `health`, `membership` and
//! `writes` add the behavior in their own `impl LocalMember` blocks, and `store/start.rs` starts
//! the background tasks.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use kvstore_embedded::{
    ChangeRetention,
    replication::{EngineReader, EngineWriter, Replica},
};
use kvstore_storage::{Budget, DiskShortage, ForwardedMerge, ForwardedRequest, WriteGate};
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::ClusterClock,
    health::contacts::MemberContacts,
    membership::exclusion::ExclusionState,
    raft::{
        leader::KnownLeader,
        log_ends::LogEnds,
        quorum_log::QuorumLog,
        read_rounds::ReadRounds,
        replication_receiver::ReplicationReceiver,
        snapshot::SnapshotManager,
        state_machine::{Raft, StateMachine},
        timing::RaftTiming,
    },
    raft_types::{RaftVote, StoredMembership},
    transport::peers::Peers,
};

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
    /// The other members' responses to this node's polls.
    pub(crate) contacts: MemberContacts,
    /// Records whether this node was removed or has diverged, in which case it serves no clients.
    pub(crate) exclusion: ExclusionState,
    /// The last committed entry that each member is known to have had on disk.
    pub(crate) log_ends: Arc<LogEnds>,
    /// Batches the linearizable reads that wait for the leader's commit index.
    pub(crate) read_rounds: ReadRounds,
    pub(crate) timing: RaftTiming,
    pub(crate) change_retention: ChangeRetention,
    pub(crate) clock: ClusterClock,
    /// The reason why the cluster cannot be bootstrapped yet.
    pub(crate) bootstrap_blocker: Mutex<Option<String>>,
    /// Held while this node changes the voters.
    pub(crate) changing_voters: tokio::sync::Mutex<()>,
    /// The last leader whose log was checked for a fork (`divergence/fork.rs`).
    pub(crate) checked_leader: Mutex<Option<RaftVote>>,
    /// Set while some voters are low on disk space and the other responding voters do not form a
    /// majority. New data is rejected then.
    pub(crate) quorum_shortage: Mutex<Option<DiskShortage>>,
    /// The memory budget for in-flight data.
    pub(crate) budget: Budget,
    pub(crate) leader: watch::Sender<KnownLeader>,
    /// The writer, which exists only while this node is the leader.
    pub(crate) writer: watch::Sender<Option<Arc<EngineWriter<E>>>>,
    /// The queue of forwarded requests for each message kind (`service_requests/mod.rs`).
    pub(crate) forward_queues: Mutex<HashMap<u8, mpsc::Sender<ForwardedRequest>>>,
    /// Delays a batch while transactions on this node use its keys.
    pub(crate) write_gate: OnceLock<Arc<dyn WriteGate>>,
    /// The queue of forwarded batches that need the service tier (`forwarded_batches.rs`).
    pub(crate) merge_queue: Mutex<Option<mpsc::Sender<ForwardedMerge>>>,
    /// Set near the end of a shutdown, so that this node's writes are no longer sent or repeated.
    pub(crate) rejects_writes: AtomicBool,
    /// Held while this node asks the leader to revoke its forwarded requests, which is a promise
    /// never to commit them. That makes it safe to repeat a request whose reply was lost.
    pub(crate) revoking: tokio::sync::Mutex<()>,
    pub(crate) started: Instant,
    /// The time at which this node learned of its current term.
    pub(crate) term_started: Mutex<Instant>,
    /// Set once the node is about to shut down, so that it is not chosen as the leader.
    pub(crate) has_resigned: AtomicBool,
    pub(crate) stopping: CancellationToken,
    /// The node URLs that this node was configured with at startup.
    pub(crate) configured_urls: Vec<String>,
    pub(crate) listener_problem: Option<ListenerProblem>,
}

impl<E: Replica> LocalMember<E> {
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
}
