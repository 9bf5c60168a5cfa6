//! Tracks a node's load across all protocols, for admission control and for the load gauges.

use std::sync::atomic::{AtomicIsize, Ordering};

use metrics::{Gauge, Unit, describe_gauge, gauge};

/// Counts the sessions in flight. A counter can become negative, because each `Session::pause`
/// decrements its session's counter, and a session can be paused twice at the same time.
pub(crate) struct NodeLoad {
    /// The sessions that count against `ServiceLimits::requests_max`.
    pub(crate) working: AtomicIsize,
    /// The sessions that are exempt from load shedding or are waiting for their clients.
    pub(crate) exempt: AtomicIsize,
    requests: Gauge,
    bytes: Gauge,
    watchers: Gauge,
}

impl NodeLoad {
    pub(crate) fn new() -> Self {
        describe_gauge!("kvstore_requests_in_flight", "Requests in progress.");
        describe_gauge!(
            "kvstore_in_flight_bytes",
            Unit::Bytes,
            "Memory reserved for request and response bodies."
        );
        describe_gauge!(
            "kvstore_listeners",
            "Clients that are currently waiting for changes, also called watchers."
        );

        Self {
            working: AtomicIsize::new(0),
            exempt: AtomicIsize::new(0),
            requests: gauge!("kvstore_requests_in_flight"),
            bytes: gauge!("kvstore_in_flight_bytes"),
            watchers: gauge!("kvstore_listeners"),
        }
    }

    /// Updates the gauges. This runs on each scrape, so that requests do not pay for it.
    pub(crate) fn publish(&self, bytes: u64, watchers: usize) {
        let requests = self.working.load(Ordering::Relaxed) + self.exempt.load(Ordering::Relaxed);
        self.requests.set(requests as f64);
        self.bytes.set(bytes as f64);
        self.watchers.set(watchers as f64);
    }
}
