//! Connections, below the protocols: a listener with a connection limit, TLS, sockets with time-outs, and graceful shutdown.
//!
//! This crate knows no protocol. One implements `Protocol`, and says there what a client is sent for which there is no place.

mod closer;
mod connection_limit;
mod guarded_socket;
mod listener;
mod metrics;
mod request_tracker;
mod shutdown_signal;
mod stream;
mod tls;

pub use closer::{CloseReason, ConnectionCloser};
pub use connection_limit::{ConnectionLimit, ConnectionPermit, ConnectionState};
pub use guarded_socket::{BUFFER_BYTES_MAX, GuardedIo, SendTimeouts};
pub use listener::{AllowedRequests, ListenerOptions, Protocol, listen};
pub use request_tracker::RequestTracker;
pub use stream::Stream;
pub use tls::{Tls, TlsConfig};
