//! Defines `Resources`, the handles from which the components of a node are built.

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use kvstore_storage::Budget;

use crate::{
    clock::ClusterClock,
    raft::{
        log_ends::LogEnds,
        members::Members,
        quorum_log::QuorumLog,
        replication_receiver::ReplicationReceiver,
        snapshot::SnapshotManager,
        state_machine::{Raft, StateMachine},
        timing::RaftTiming,
    },
    transport::peers::Peers,
};

/// Handles to the engine, Raft and the network. A component's constructor clones the ones that it
/// needs, so that its fields show what it depends on.
pub(crate) struct Resources<E: Replica> {
    pub(crate) id: u64,
    pub(crate) engine: Arc<E>,
    pub(crate) raft: Raft,
    pub(crate) log: Arc<QuorumLog>,
    pub(crate) state: StateMachine,
    pub(crate) members: Members,
    pub(crate) peers: Arc<Peers>,
    pub(crate) snapshots: SnapshotManager,
    pub(crate) receiver: Arc<ReplicationReceiver>,
    pub(crate) log_ends: Arc<LogEnds>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) timing: RaftTiming,
    /// The memory budget for in-flight data.
    pub(crate) budget: Budget,
    /// This node's cache settings as text, which the nodes compare.
    pub(crate) cache_settings: Option<String>,
}
