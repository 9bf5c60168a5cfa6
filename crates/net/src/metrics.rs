//! Prometheus metrics for connections.
//!
//! A recorder must be installed before a listener starts.

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};

/// The handles of the connection metrics.
pub(crate) struct ConnectionMetrics {
    pub(crate) open: Gauge,
    pub(crate) evicted: Counter,
    pub(crate) rejected: Counter,
    pub(crate) failed_handshakes: Counter,
}

impl ConnectionMetrics {
    pub(crate) fn new() -> Self {
        describe_gauge!("kvstore_connections", "Open client connections.");
        describe_counter!(
            "kvstore_connections_evicted_total",
            "Idle or stalled connections closed to admit new ones."
        );
        describe_counter!(
            "kvstore_connections_refused_total",
            "New connections that were closed or limited to health probes because every open \
             connection was busy."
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
