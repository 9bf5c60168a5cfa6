//! Consensus: the Raft log, the state machine, elections, leadership and linearizable reads.

mod availability;
mod election;
pub(crate) mod followers;
mod history;
pub(crate) mod leader;
mod leader_transfer;
mod leadership;
pub(crate) mod log_ends;
pub(crate) mod network;
pub(crate) mod proposals;
pub(crate) mod quorum_log;
pub(crate) mod raft_log;
mod read_barrier;
pub(crate) mod read_rounds;
pub(crate) mod receipts;
pub(crate) mod replication_receiver;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
pub(crate) mod term_starts;
pub(crate) mod timing;
