//! Consensus: the Raft log, the state machine, elections, leadership and linearizable reads.

pub(crate) mod codec;
mod election;
pub(crate) mod followers;
mod handover;
mod history;
pub(crate) mod intake;
pub(crate) mod leader;
mod leadership;
mod log_bound;
pub(crate) mod proposals;
pub(crate) mod quorum_log;
pub(crate) mod raft_log;
pub(crate) mod raft_types;
mod read_barrier;
pub(crate) mod read_rounds;
pub(crate) mod state_machine;
pub(crate) mod term_starts;
pub(crate) mod timing;
