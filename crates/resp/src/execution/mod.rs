//! Executes a run of commands against the service, on this node or on the leader. Nothing here
//! needs a socket. The entry point is `executor.rs`.

mod affinity;
mod attempt;
pub(crate) mod disconnect;
pub(crate) mod executor;
mod fallback;
mod forwarded_reads;
pub(crate) mod forwarding;
mod known_failures;
pub(crate) mod operation;
mod patches;
mod peer_requests;
mod prefetch;
mod read_retries;
pub(crate) mod reads;
mod removals;
mod run_operation;
pub(crate) mod transaction;
mod transaction_plan;
mod work_stack;
pub(crate) mod writes;
