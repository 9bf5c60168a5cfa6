//! The API tier of kvstore: HTTP over the service tier.
//!
//! A view parses a request, makes one service call and serializes the answer. This crate knows no backend, no settings and no command
//! line; the wire contract is the OpenAPI document (`openapi.rs`), `operation.rs` lists the operations, and `problem.rs` is the one table of
//! problems.

mod allowed_hosts;
mod app;
mod authentication;
mod extensions;
mod fast_path;
mod host_pattern;
mod hyper_fallback;
mod limits;
mod metrics;
mod openapi;
mod operation;
mod options;
mod origins;
mod peer_upgrade;
mod problem;
mod readiness;
mod request;
mod request_id;
mod request_log;
mod response;
mod serializers;
mod serve;
mod signed_url;
mod state;
mod static_files;
mod urls;
mod views;
mod watched_bodies;

pub use app::App;
pub use kvstore_net::{ConnectionLimit, TlsConfig};
pub use options::ApiOptions;
pub use peer_upgrade::PeerConnectionHandler;
pub use serve::{ServeOptions, serve};
