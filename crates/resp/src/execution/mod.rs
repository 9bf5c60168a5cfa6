//! Executes a run of commands against the service, on this node or on the leader. Nothing here
//! needs a socket. The entry point is `executor.rs`.

pub(crate) mod bulk_delete;
pub(crate) mod executor;
mod fallback;
pub(crate) mod forwarding;
pub(crate) mod forwarding_codec;
pub(crate) mod operation;
mod peer_requests;
mod placement;
pub(crate) mod reads;
mod response_codec;
pub(crate) mod transaction;
pub(crate) mod writes;
