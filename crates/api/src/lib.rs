//! The API tier of kvstore: HTTP over the service tier.
//!
//! A view parses a request, makes one service call and serializes the answer. This crate knows no backend, no settings and no command
//! line; the wire contract is the OpenAPI document (`openapi.rs`), `operation.rs` lists the operations, and `problem.rs` is the one table of
//! problems.

mod allowed_hosts;
mod app;
mod authentication;
mod cluster_link;
mod fast_path;
mod host_pattern;
mod hyper_turn;
mod leaving;
mod limits;
mod link;
mod marks;
mod metrics;
mod openapi;
mod operation;
mod options;
mod origins;
mod problem;
mod request;
mod request_id;
mod request_log;
mod response;
mod serializers;
mod serve;
mod state;
mod static_files;
mod urls;
mod views;
mod watched_bodies;

pub use app::App;
pub use cluster_link::TakeLink;
pub use kvstore_net::{ConnectionLimit, TlsConfig};
pub use options::ApiOptions;
pub use serve::{ServeOptions, serve};
