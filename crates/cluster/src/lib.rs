//! Clusters: several nodes with an engine each, which agree by Raft on one log and apply it.
//!
//! The leader evaluates a group of writes as a single node does, and its `CommitRecord` goes
//! through Raft as it is. One is under way at a time, and nothing in memory changes before it is
//! applied: so a refused one needs no undoing. Every node answers any client: writes are sent on to
//! the leader, and reads wait until what was committed before them is applied here.
//!
//! This crate builds on the engine of `kvstore-embedded`, through
//! [`kvstore_embedded::replication`]. `open.rs` starts a node.

mod bootstrap;
mod clock;
mod health;
mod member;
mod membership;
mod open;
mod raft;
mod snapshot;
mod store;
mod transport;

pub use self::{
    member::ListenerProblem,
    open::{
        ELECTION_TIMEOUT_MS_DEFAULT, bootstrap_cluster, check_log, open_cluster,
        open_cluster_with_timeout, recover_cluster,
    },
    store::{Accept, Membership},
    transport::{
        peer_connection::{BoxStream, Stream},
        peers::Connect,
    },
};
