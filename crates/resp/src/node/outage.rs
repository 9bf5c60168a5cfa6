//! Releases the clients of a cluster node that cannot serve. A load balancer steers only new
//! connections, but Redis connections last for days.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_service::Service;
use kvstore_types::Consistency;

use crate::{
    limits::{OUTAGE_CHECK_INTERVAL, OUTAGE_CHECKS_MIN, OUTAGE_CONNECTION_TIME},
    node::client::ClientSettings,
};

#[derive(Default)]
pub(crate) struct OutageMonitor {
    is_out_of_service: AtomicBool,
}

impl OutageMonitor {
    /// Returns whether a connection must be closed instead of waiting. Its task is woken if the
    /// answer may have changed.
    pub(crate) fn releases(&self, client: &ClientSettings) -> bool {
        if !self.is_out_of_service.load(Ordering::Relaxed) {
            return false;
        }

        // After `READONLY`, a client can still read from this node. A new connection gets some time
        // to send that command.
        let accepts_stale_reads = client.consistency == Consistency::Stale;
        !accepts_stale_reads && client.connected_at.elapsed() >= OUTAGE_CONNECTION_TIME
    }

    pub(crate) async fn run(&self, service: &Service, wake_connections: impl Fn()) {
        let mut failures: u32 = 0;
        loop {
            tokio::time::sleep(OUTAGE_CHECK_INTERVAL).await;
            failures = if service.is_out_of_service() { failures.saturating_add(1) } else { 0 };
            self.is_out_of_service.store(failures >= OUTAGE_CHECKS_MIN, Ordering::Relaxed);

            if failures == OUTAGE_CHECKS_MIN {
                tracing::warn!(
                    "closing Redis connections, because this node cannot serve them; \
                    see `kvstore cluster status`"
                );
            }
            if failures >= OUTAGE_CHECKS_MIN {
                wake_connections();
            }
        }
    }
}
