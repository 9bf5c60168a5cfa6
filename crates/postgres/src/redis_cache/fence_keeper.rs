//! The background task that maintains the fence. It renews the lease, agrees to reopen the fence,
//! opens it, and removes nodes that have exited (see [the protocol](super)).
//!
//! A closed fence reopens in these steps, which the task attempts repeatedly once the backoff has
//! passed:
//!
//! 1. The node checks that each of its unfinished writes has markers in its Redis instance
//!    (`fencing.rs`).
//! 2. The node sends a heartbeat with its agreement, which names the epoch and that instance.
//! 3. If the response shows the same agreement for every node, the node opens the fence. Otherwise
//!    it removes any node that has not agreed and whose heartbeats stopped long ago.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Fence, FenceAgreement, FenceNode, FenceOperation};

use super::{
    connection::CacheConnection,
    coordinator::CacheCoordinator,
    fencing::{AgreementResult, WriteToRegister},
    limits::{CACHE_FENCE_POLL_MS, CACHE_STUCK_MS},
    reopen_backoff::ReopenBackoff,
    stalled_nodes::HeartbeatMonitor,
    unresolved_writes::UnresolvedWrite,
};
use crate::boot_instant::BootInstant;

/// How many heartbeats a node sends within `heartbeat_age_max`.
const HEARTBEATS_PER_AGE_MAX: u32 = 4;

/// Maintains the fence for this node until the task is aborted.
pub(super) async fn maintain_fence(coordinator: Arc<CacheCoordinator>) {
    let mut keeper = FenceKeeper {
        coordinator,
        heartbeats: HeartbeatMonitor::default(),
        backoff: ReopenBackoff::default(),
        has_warned: false,
    };

    loop {
        let reconnector = Arc::clone(&keeper.coordinator.reconnector);
        // Subscribe before the round, so that a reconnect during the round is not missed.
        let reconnected = reconnector.reconnected.notified();
        keeper.run_round().await;
        keeper.coordinator.metrics.set_state(keeper.coordinator.state());

        // Wake up early after a reconnect, because the new connection may lead to a different
        // instance.
        let _ = tokio::time::timeout(Duration::from_millis(CACHE_FENCE_POLL_MS), reconnected).await;
    }
}

struct FenceKeeper {
    coordinator: Arc<CacheCoordinator>,
    /// Watches the nodes that have not yet agreed to reopen the fence.
    heartbeats: HeartbeatMonitor,
    backoff: ReopenBackoff,
    /// Whether a warning about the disabled cache was logged since the fence was last open.
    has_warned: bool,
}

impl FenceKeeper {
    /// Errors from the backing store are ignored, because the lease then expires on its own and the
    /// next round tries again.
    async fn run_round(&mut self) {
        if !self.coordinator.reconnector.has_redis() {
            if self.is_heartbeat_due() {
                self.keep_closed().await;
            }
            return;
        }

        let connection = self.coordinator.reconnector.current();
        let wants_to_reopen = connection.is_some() && !self.was_fence_open();
        // A heartbeat carries this node's agreement to reopen the fence, and a plain read does not.
        let operation = if wants_to_reopen || self.is_heartbeat_due() {
            FenceOperation::Heartbeat { agreed: self.coordinator.fencing.agreement() }
        } else {
            FenceOperation::Read
        };

        let Ok(fence) = self.coordinator.run_fence_operation(operation).await else { return };
        let Some(connection) = connection else { return };
        if fence.open {
            self.handle_open_fence(&connection, &fence).await;
        } else {
            self.handle_closed_fence(&connection, &fence).await;
        }
    }

    fn is_heartbeat_due(&self) -> bool {
        let interval = self.coordinator.times.heartbeat_age_max / HEARTBEATS_PER_AGE_MAX;
        self.coordinator.since_heartbeat().is_none_or(|age| age > interval)
    }

    /// Returns whether the latest lease shows an open fence.
    fn was_fence_open(&self) -> bool {
        self.coordinator.lease.get().is_some_and(|lease| lease.fence.open)
    }

    /// A node without Redis sets no markers for its writes, so the fence must stay closed for as
    /// long as it runs.
    async fn keep_closed(&mut self) {
        let heartbeat = FenceOperation::Heartbeat { agreed: None };
        let Ok(fence) = self.coordinator.run_fence_operation(heartbeat).await else { return };

        let others_have_cache = fence.open || fence.nodes.iter().any(|node| node.agreed.is_some());
        if others_have_cache && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                "other nodes of this store use a Redis cache, which is disabled while this node \
                 runs without it; set REDIS_URL on this node to the same value"
            );
        }

        self.close().await;
    }

    /// Closes the fence. `ensure_closed` also registers a write, which is finished immediately
    /// because there is nothing to write.
    async fn close(&self) {
        if let Ok(write) = self.coordinator.ensure_closed(WriteToRegister::New).await {
            self.coordinator.fencing.record_finished(write.id);
        }
    }

    async fn handle_open_fence(&mut self, connection: &CacheConnection, fence: &Fence) {
        self.observe_open();
        if *fence.instance == *connection.instance {
            self.coordinator.reconnector.log_cache_on();
        } else {
            // This node's markers go to a different instance than the one that serves hits.
            self.close().await;
        }
    }

    async fn handle_closed_fence(&mut self, connection: &Arc<CacheConnection>, fence: &Fence) {
        let time_closed = self.backoff.observe_closed();

        let is_stuck = time_closed > self.backoff.delay() + Duration::from_millis(CACHE_STUCK_MS);
        if is_stuck && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                "the cache is still disabled because another node of this store has no REDIS_URL, \
                 has a different one, or has crashed"
            );
        }

        if time_closed >= self.backoff.delay() {
            self.reopen(connection, fence).await;
        }
    }

    /// Agrees to reopen the fence, and opens it if all nodes have agreed.
    async fn reopen(&mut self, connection: &Arc<CacheConnection>, fence: &Fence) {
        let coordinator = Arc::clone(&self.coordinator);
        let agreement =
            FenceAgreement { epoch: fence.epoch, instance: connection.instance.to_string() };
        match coordinator.fencing.agree(&agreement, BootInstant::now()) {
            AgreementResult::Yes => {}
            AgreementResult::NotYet => return,
            // An agreement cannot change within an epoch. Closing again starts a new epoch.
            AgreementResult::AgreedToOtherInstance => return self.close().await,
            AgreementResult::MarkFirst(unresolved) => {
                self.mark_again(connection, &unresolved).await;
                return;
            }
        }

        let heartbeat = FenceOperation::Heartbeat { agreed: Some(agreement.clone()) };
        let Ok(fence) = coordinator.run_fence_operation(heartbeat).await else { return };
        if fence.open || fence.epoch != agreement.epoch {
            return;
        }

        let pending_nodes: Vec<_> =
            fence.nodes.iter().filter(|node| node.agreed.as_ref() != Some(&agreement)).collect();
        if pending_nodes.is_empty() {
            self.open(agreement).await;
        } else {
            self.remove_dead_nodes(&pending_nodes).await;
        }
    }

    async fn open(&mut self, agreement: FenceAgreement) {
        let result = self.coordinator.run_fence_operation(FenceOperation::Open(agreement)).await;
        if result.is_ok_and(|fence| fence.open) {
            self.observe_open();
            self.coordinator.reconnector.log_cache_on();
        }
    }

    /// Sets the markers of writes with an unknown outcome in the new instance, so that their keys
    /// are not cached there either.
    async fn mark_again(&self, connection: &Arc<CacheConnection>, unresolved: &[UnresolvedWrite]) {
        for write in unresolved {
            let marker = self.coordinator.ids.next();
            let is_marked = self.coordinator.mark(connection, &write.keys, &marker).await;
            if !is_marked {
                return;
            }
        }

        self.coordinator.fencing.record_marked_again(unresolved, &connection.instance);
    }

    /// Removes nodes whose heartbeats have stopped for so long that none of their writes can still
    /// be in flight.
    async fn remove_dead_nodes(&mut self, pending_nodes: &[&FenceNode]) {
        let now = BootInstant::now();
        self.heartbeats.retain(pending_nodes);

        for row in pending_nodes {
            let silence = self.heartbeats.observe(row, now);
            if silence > self.coordinator.times.node_removal {
                // The next round shows whether this succeeded.
                let removal = FenceOperation::Remove { node: row.node, heartbeats: row.heartbeats };
                let _ = self.coordinator.run_fence_operation(removal).await;
            }
        }
    }

    fn observe_open(&mut self) {
        self.backoff.observe_open();
        self.has_warned = false;
    }
}
