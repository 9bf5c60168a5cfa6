//! Requests between the nodes of a cluster or of a PostgreSQL database, and membership changes.

mod forwarding;
mod members;
pub(crate) mod node_requests;
