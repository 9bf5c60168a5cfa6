//! The settings of the HTTP listener.

use std::time::Duration;

use kvstore_net::{ConnectionLimit, TlsConfig};
use kvstore_types::limits;

use crate::limits::{HEADER_TIMEOUT_MS_DEFAULT, SEND_TIMEOUT_MS_DEFAULT};

/// The connection limit, timeouts and TLS settings of the HTTP server.
#[derive(Clone)]
pub struct ServeOptions {
    /// The connection limit, which is shared with the listeners of other protocols.
    pub connections: ConnectionLimit,
    /// The timeout for receiving the request headers, which is also the idle timeout.
    pub header_timeout: Duration,
    /// How long sending a response may stall.
    pub send_timeout: Duration,
    /// How long shutdown waits for in-flight requests.
    pub drain: Duration,
    /// Provides the TLS configuration for each new connection. `None` serves plain HTTP.
    pub tls: Option<TlsConfig>,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            connections: ConnectionLimit::new(limits::CONNECTIONS_MAX_DEFAULT),
            header_timeout: Duration::from_millis(HEADER_TIMEOUT_MS_DEFAULT),
            send_timeout: Duration::from_millis(SEND_TIMEOUT_MS_DEFAULT),
            drain: Duration::from_millis(limits::DRAIN_MS_MAX_DEFAULT),
            tls: None,
        }
    }
}
