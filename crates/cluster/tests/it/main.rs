//! Integration tests for clusters. All nodes of a test run in one process and communicate through
//! in-memory pipes.

mod backends;
mod changes;
mod cluster;
mod cluster_connections;
mod cluster_harness;
mod cluster_leadership;
mod cluster_snapshots;
mod forwarding;
mod frames;
mod log;
mod members;
mod reverted;
mod valve;
mod versions;
