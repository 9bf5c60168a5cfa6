//! Prometheus metrics for connections.
//!
//! A recorder must be installed before a listener starts.

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};

use crate::drop_reason::DropReason;

/// The handles of the connection metrics.
pub(crate) struct ConnectionMetrics {
    pub(crate) open: Gauge,
    pub(crate) evicted: Counter,
    pub(crate) rejected: Counter,
    pub(crate) failed_handshakes: Counter,
}

impl ConnectionMetrics {
    pub(crate) fn new() -> Self {
        DropReason::register_metrics();

        describe_gauge!("kvstore_connections", "Open client connections.");
        describe_counter!(
            "kvstore_connections_evicted_total",
            "Idle or stalled connections that the server closed to free a slot for a new \
             connection at the connection limit."
        );
        describe_counter!(
            "kvstore_connections_refused_total",
            "New connections that were rejected because the server was at its connection limit and \
             had no idle or stalled connection to close. A connection also counts as rejected if \
             the server accepted it but allowed it to use only the health endpoints."
        );
        describe_counter!(
            "kvstore_tls_handshakes_failed_total",
            "TLS handshakes that failed or timed out."
        );

        Self {
            open: gauge!("kvstore_connections"),
            evicted: counter!("kvstore_connections_evicted_total"),
            rejected: counter!("kvstore_connections_refused_total"),
            failed_handshakes: counter!("kvstore_tls_handshakes_failed_total"),
        }
    }
}
