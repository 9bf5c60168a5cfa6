//! Requests between cluster nodes, and membership changes.

mod forwarding;
mod members;
