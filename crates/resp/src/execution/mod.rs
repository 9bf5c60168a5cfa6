//! Executes a run of commands against the service, on this node or on the leader. Nothing here
//! needs a socket. The entry point is `executor.rs`.

mod affinity;
mod attempt;
mod batched_removal;
pub(crate) mod bulk_delete;
pub(crate) mod disconnect;
mod error_codec;
pub(crate) mod executor;
mod fallback;
mod flush_task;
mod forwarded_reads;
mod forwarded_requests;
pub(crate) mod forwarding;
pub(crate) mod forwarding_codec;
mod known_failures;
pub(crate) mod operation;
mod patches;
mod peer_requests;
mod placement;
mod prefetch;
mod read_retries;
mod read_slice;
pub(crate) mod reads;
mod receipt_limits;
mod reply_codec;
mod response_codec;
mod run_operation;
mod script_lookup;
pub(crate) mod transaction;
mod transaction_plan;
mod work_stack;
pub(crate) mod writes;
