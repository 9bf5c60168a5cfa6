//! Protocol-independent connection handling: a listener with a connection limit, TLS, sockets with
//! timeouts, and graceful shutdown.
//!
//! A protocol implements the `ListenerProtocol` trait, which also supplies the response for clients
//! that are rejected at the connection limit.

mod closer;
mod connection_limit;
mod drop_reason;
mod guarded_socket;
mod listener;
mod metrics;
mod request_tracker;
mod send_progress;
mod shutdown_signal;
mod stream;
mod tls;

pub use closer::{CloseReason, ConnectionCloser, close_when_silent};
pub use connection_limit::{ConnectionLimit, ConnectionPermit, ConnectionState};
pub use drop_reason::DropReason;
pub use guarded_socket::{BUFFER_BYTES_MAX, GuardedIo, SendTimeouts};
pub use listener::{
    AllowedRequests, ListenerOptions, ListenerProtocol, OpenConnections, accept, listen,
};
pub use request_tracker::RequestTracker;
pub use send_progress::{SendProgress, SendQueue};
pub use stream::ClientStream;
pub use tls::{ListenerTls, TlsConfig};
