//! Configures and runs the server for `kvstore serve`. `app/mod.rs` is the entry point and connects
//! the other modules.
//!
//! Other commands reuse some of these modules, for example to open the archive or to handle
//! signals.

pub(crate) mod app;
pub(crate) mod archive;
mod background;
mod banner;
mod cluster;
pub(crate) mod database;
mod hangup;
mod log_writer;
mod nodes;
mod options;
mod redis_listener;
mod reload;
pub(crate) mod shutdown;
mod socket;
mod store;
mod telemetry;
pub(crate) mod tls;
mod token_file;
