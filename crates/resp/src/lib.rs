//! Redis's protocol (RESP2 and RESP3) as a second door to the entries: a `Protocol` of `kvstore-net` over the service tier.
//!
//! It knows neither HTTP nor a backend. `pipeline.rs` cuts what a connection receives into runs, and `commands/` has the table of commands.

mod bulk_delete;
mod channels;
mod client;
mod command;
mod commands;
mod connection;
mod databases;
mod deadline;
mod error;
mod escape;
mod exec;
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
mod node;
mod numbers;
mod parse;
mod pipeline;
mod reads;
mod reply;
mod serve;
mod socket;
mod subscriptions;
mod writes;

pub use kvstore_net::{ListenerOptions, Tls};
pub use serve::serve;
