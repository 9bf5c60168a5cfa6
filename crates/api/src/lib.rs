//! The REST API of kvstore, which exposes the service tier over HTTP.
//!
//! Each endpoint has a handler in `views` that parses the request, makes one service call, and
//! serializes the response. This crate does not depend on a storage backend, the settings, or the
//! command line. The OpenAPI document (`openapi.json`) defines the wire contract, `operation.rs`
//! lists the operations, and `problem/kind.rs` lists the problem types.

mod allowed_hosts;
mod app;
mod authentication;
mod extensions;
mod fast_path;
mod host_pattern;
mod hyper_fallback;
mod limits;
mod metrics;
mod middleware;
mod openapi;
mod operation;
mod options;
mod origins;
mod panics;
mod peer_upgrade;
mod problem;
mod readiness;
mod request;
mod request_id;
mod request_log;
mod request_trace;
mod response;
mod serializers;
mod serve;
mod signed_url;
mod slow_requests;
mod state;
mod static_files;
mod time;
mod urls;
mod views;
mod watched_bodies;

pub use app::HttpApp;
pub use kvstore_net::{ConnectionLimit, TlsConfig};
pub use options::ApiOptions;
pub use peer_upgrade::PeerConnectionHandler;
pub use serve::{ServeOptions, serve};
