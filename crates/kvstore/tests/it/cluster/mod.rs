//! Raft clusters of real server processes.

mod call_order;
mod faults;
mod feed;
mod growth;
mod log_growth;
mod members;
mod runbook;
mod secret;
pub(crate) mod stalls;
mod status;
mod tls_examples;
mod upgrade;
