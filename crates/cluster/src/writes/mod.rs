//! The path of a write or a transaction from any node to the leader's log.

mod forward;
mod forwarded_batches;
mod leader;
mod service_requests;
mod submission;
mod submit;
