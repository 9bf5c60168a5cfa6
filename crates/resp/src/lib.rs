//! A Redis protocol (RESP2 and RESP3) frontend for the store. It implements the `ListenerProtocol`
//! trait of `kvstore-net` on top of the service layer.
//!
//! This crate does not depend on HTTP or on a specific backend. `pipeline.rs` splits the commands
//! that a connection receives into command groups, and `commands/` contains the command table.

mod blocking;
mod bulk_delete;
mod channels;
mod client;
mod command;
mod commands;
mod connection;
mod databases;
mod deadline;
mod error;
mod exec;
mod forwarding;
mod forwarding_codec;
mod glob;
mod hash;
mod hash_cache;
mod keyspace;
mod limits;
mod listing;
mod lru_cache;
mod lua;
mod mailbox;
mod memory_meter;
mod metrics;
mod monitor_lines;
mod monitors;
mod node;
mod numbers;
mod parse;
mod pipeline;
mod reads;
mod reply;
mod scan_cursors;
mod serve;
mod socket;
mod subscriptions;
mod transaction;
mod wait_queues;
mod writes;

pub use kvstore_net::{ListenerOptions, ListenerTls};
pub use node::RespSettings;
pub use serve::serve;
