//! Protocol-independent connection handling: a listener with a connection limit, TLS, sockets with
//! timeouts, and graceful shutdown.
//!
//! A protocol implements the `ListenerProtocol` trait, which also supplies the response for clients
//! that are rejected at the connection limit.

mod close_signals;
mod closer;
mod connection_limit;
mod connection_state;
mod drop_reason;
mod eviction_queue;
mod guarded_socket;
mod handoff;
mod input_progress;
mod listener;
mod metrics;
mod read_ahead;
mod read_limit;
mod request_tracker;
mod send_progress;
mod shutdown_signal;
mod start_time;
mod stream;
mod tls;
mod write_timeout;

pub use closer::{CloseReason, ConnectionCloser, close_when_silent};
pub use connection_limit::{ConnectionLimit, ConnectionPermit};
pub use connection_state::ConnectionState;
pub use drop_reason::DropReason;
pub use guarded_socket::GuardedIo;
pub use listener::{
    AllowedRequests, ListenerOptions, ListenerProtocol, OpenConnections, accept, listen,
};
pub use read_limit::BUFFER_BYTES_MAX;
pub use request_tracker::RequestTracker;
pub use send_progress::{SendProgress, SendQueue};
pub use stream::ClientStream;
pub use tls::{ListenerTls, TlsConfig};
pub use write_timeout::SendTimeouts;
