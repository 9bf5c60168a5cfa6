//! A cluster of nodes that each run an engine, agree on one log through Raft, and apply that log.
//!
//! The leader processes writes in the same way as a single node. It collects them into a commit
//! group and evaluates the group, which means that it checks the preconditions and computes the
//! changes. It then replicates the resulting `CommitRecord` unchanged. Only one record is in flight
//! at a time, and no in-memory state changes until it is applied, so a rejected record needs no
//! rollback.
//!
//! Any node can serve any client. It forwards writes to the leader, and a read waits until the node
//! has applied everything that was committed before the read began.
//!
//! This crate builds on the engine of `kvstore-embedded` through [`kvstore_embedded::replication`].
//! `open/mod.rs` starts a node.

mod archive_role;
mod bootstrap;
mod clock;
mod features;
mod health;
mod log_retention;
mod member;
mod membership;
mod open;
mod raft;
mod raft_types;
mod store;
mod transport;
mod writes;

pub use self::{
    member::ListenerProblem,
    open::{
        ELECTION_TIMEOUT_MS_DEFAULT, bootstrap_cluster, check_log, open_cluster,
        open_cluster_with_timeout, recover_cluster,
    },
    store::{MembershipSettings, PeerAcceptor},
    transport::{
        peer_connection::{BoxStream, PeerStream},
        peers::PeerConnector,
    },
};
