//! A Redis protocol (RESP2 and RESP3) frontend for the store. It implements the `ListenerProtocol`
//! trait of `kvstore-net` on top of the service layer.
//!
//! This crate does not depend on HTTP or on a specific backend. A command passes through these
//! stages:
//!
//! 1. `protocol` parses it.
//! 2. `connection` checks it, and puts it into a run with the commands that arrived with it.
//! 3. `execution` executes the run as a read or as a transaction.
//! 4. `commands` has its row in the command table and its handler, whose interface is in `handler`.
//!
//! For commands that arrive over HTTP, `batch` replaces the first two stages.

mod batch;
mod commands;
mod connection;
mod data;
mod error;
mod execution;
mod handler;
mod limits;
mod lua;
mod node;
mod protocol;
mod server;

pub use kvstore_net::{ListenerOptions, ListenerTls};
pub use node::state::RespSettings;
pub use server::{RespServer, supports_command};
