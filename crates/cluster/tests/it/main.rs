//! Integration tests for clusters. All nodes of a test run in one process and communicate through in-memory pipes.

mod backends;
mod changes;
mod cluster;
mod copies;
mod lead;
mod links;
mod log;
mod members;
mod reverted;
mod rig;
mod valve;
