//! Consensus: the Raft log, the state machine, snapshots and replication, which connect openraft to
//! this node's disk, engine and peers.

pub(crate) mod followers;
mod history;
pub(crate) mod log_ends;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod proposals;
pub(crate) mod quorum_log;
pub(crate) mod raft_log;
pub(crate) mod read_rounds;
pub(crate) mod receipts;
pub(crate) mod replication_receiver;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
pub(crate) mod term_starts;
pub(crate) mod timing;
