//! Clusters: several nodes with an engine each, which agree by Raft on one log and apply it.
//!
//! The leader evaluates a group of writes as a single node does, and its `CommitRecord` goes through Raft as it is. One is under way at a time,
//! and nothing in memory changes before it is applied: so a refused one needs no undoing. Every node answers any client: writes are sent on to
//! the leader, and reads wait until what was committed before them is applied here.

mod answering;
mod batch_codec;
mod begin;
mod clock;
mod codec;
mod contacts;
mod divergence;
mod election;
mod exclusion;
mod followers;
mod formation;
mod handover;
mod handshake;
mod history;
mod intake;
mod introduction;
mod leader;
mod leadership;
mod link;
mod log_bound;
mod log_ends;
mod member;
mod membership;
mod messages;
mod monitor;
mod network;
mod parts_codec;
mod peers;
mod polls;
mod proposals;
mod quorum_log;
mod raft_log;
mod raft_types;
mod read_barrier;
mod read_rounds;
mod snapshot;
mod state_machine;
mod status;
mod store;
mod term_starts;
mod timing;

pub(crate) use self::{
    begin::{alone, catch_up, is_half_recovered, node_id, own_url, settle_alone},
    quorum_log::QuorumLog,
    raft_log::{RaftLog, check},
    raft_types::entry_id,
    state_machine::StateMachine,
    store::ClusterStore,
    timing::Timing,
};

pub use self::{
    link::{BoxStream, Stream},
    member::ListenerProblem,
    peers::Connect,
    store::{Accept, Membership},
};
