//! Connections, below the protocols: a listener with a connection limit, TLS, sockets with time-outs, and graceful shutdown.
//!
//! This crate knows no protocol. One implements `Protocol`, and says there what a client is sent for which there is no place.

mod closing;
mod guarded_socket;
mod listener;
mod metrics;
mod places;
mod stop;
mod stream;
mod tls;
mod watch;

pub use closing::{Closing, End};
pub use guarded_socket::{BUFFER_BYTES_MAX, GuardedIo, SendTimeouts};
pub use listener::{ListenerOptions, Protocol, Serves, listen};
pub use places::{ConnectionLimit, Place, Seat};
pub use stream::Stream;
pub use tls::{Tls, TlsConfig};
pub use watch::Watch;
