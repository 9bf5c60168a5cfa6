//! Executes a run of commands against the service, on this node or on the leader. Nothing here
//! needs a socket.
//!
//! An *operation* is a command or a `MULTI` block, which is atomic and gets one reply. The
//! `Executor` runs the operations of a run as one read (`reads/`) or as one transaction
//! (`transaction.rs`). A follower usually sends that transaction to the leader (`forwarding/`). If
//! the transaction has no results, `fallback.rs` chooses how to continue.

pub(crate) mod disconnect;
pub(crate) mod executor;
mod fallback;
mod forwarding;
mod known_failures;
pub(crate) mod operation;
mod patches;
mod peer_requests;
mod prefetch;
mod reads;
mod removals;
mod shards;
mod transaction;
mod work_stack;

use std::sync::Arc;

use kvstore_service::{Caller, Session};

use crate::node::state::RespNode;

/// The node on which an admitted run executes, and the client's session and permissions.
#[derive(Clone, Copy)]
pub(crate) struct RunContext<'a> {
    pub(crate) node: &'a Arc<RespNode>,
    pub(crate) session: &'a Session<'a>,
    pub(crate) caller: &'a Arc<Caller>,
}
