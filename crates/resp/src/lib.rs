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
mod error;
mod escape;
mod exec;
mod glob;
mod limits;
mod listing;
mod lua;
mod metrics;
mod node;
mod numbers;
mod parse;
mod pipeline;
mod recent;
mod reply;
mod runs;
mod serve;
mod socket;
mod subscriptions;

pub use kvstore_net::{ListenerOptions, Tls};
pub use serve::serve;
