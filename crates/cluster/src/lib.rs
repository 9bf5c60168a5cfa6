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
//! `open/mod.rs` starts a node, and `writes/mod.rs` follows a write through a follower.
//!
//! # Components
//!
//! `node::LocalMember` composes a node from the components below. Each one keeps its state in
//! private fields and has its methods in one file. It depends only on those above it in the table,
//! and on the handles in `resources.rs`: the engine, Raft with its log and state machine (`raft`),
//! and the connections to the other nodes (`transport`).
//!
//! | Module | Component | Job | Own state |
//! |---|---|---|---|
//! | `role` | `Lifecycle` | Decides whether to serve | Resignation, shutdown and exclusion |
//! | | `Leadership` | Tracks the leader | The known leader, the term's start and the writer |
//! | `health` | `ClusterView` | Describes all members | None |
//! | | `Availability` | Limits the wait for a leader | None |
//! | | `NodeHealth` | Judges this node | The reason why the bootstrap waits |
//! | | `QuorumSpace` | Protects the quorum's disks | The limits on new data |
//! | | `Poller` | Polls the other members | `PollReplies` and the `ClusterClock` |
//! | `read_barrier` | `ReadBarrier` | Makes reads linearizable | `ReadRounds` |
//! | `elections` | `ElectionTimer` | Starts elections | None |
//! | | `LeaderTransfer` | Hands over the leadership | None |
//! | `log_retention` | `LogRetention` | Purges the Raft log | None |
//! | `membership` | `Reconfiguration` | Commits membership changes | The lock on voter changes |
//! | | `MembershipChanges` | Handles an operator's request | None |
//! | | `Formation` | Forms the initial cluster | None |
//! | | `RollbackChecks` | Detects a disk that was rolled back | None |
//! | | `ForkCheck` | Detects a leader that lacks writes | The last checked leader |
//! | `writes` | `LeaderWrites` | Commits on the leader | The write gate and the merge queue |
//! | | `Forwarder` | Sends a write to the leader once | The lock on revocations |
//! | | `Submitter` | Repeats a write after a failover | Whether writes are rejected |
//! | | `WriterTask` | Starts and stops each term's writer | None |
//! | | `ServiceSender` | Sends requests to other service tiers | None |
//! | | `ServiceRecipient` | Receives those requests | Their queues |

mod bootstrap;
mod clock;
mod elections;
mod health;
mod log_retention;
mod membership;
mod node;
mod open;
mod raft;
mod raft_types;
mod read_barrier;
mod resources;
mod role;
mod transport;
mod writes;

pub use self::{
    health::node_health::ListenerProblem,
    node::store::{MembershipSettings, PeerAcceptor},
    open::{
        ELECTION_TIMEOUT_MS_DEFAULT, bootstrap_cluster, check_log, open_cluster,
        open_cluster_with_timeout, recover_cluster,
    },
    transport::{
        peer_connection::{BoxStream, PeerStream},
        peers::PeerConnector,
    },
};
