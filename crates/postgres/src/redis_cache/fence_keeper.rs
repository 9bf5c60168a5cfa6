//! The background task that maintains the fence. It renews the lease, agrees to reopen the fence,
//! opens it, and removes nodes that have exited.
//!
//! The *fence* is a record in the backing store, and nodes may use the cache only while it is open.
//! It opens once all nodes agree on one Redis *instance*, which is one Redis process with its data.
//! A *lease* is a reading of the fence that a node trusts for a limited time.
//!
//! The fence's *epoch* increases whenever it opens or closes. A closed fence reopens in these
//! steps, which each round of the task attempts once the backoff has passed:
//!
//! 1. The node checks that each of its unfinished writes has *markers* in its instance, which keep
//!    the write's keys out of the cache (`fencing.rs`).
//! 2. The node sends a heartbeat with its *agreement*, which names the epoch and that instance.
//! 3. If the response shows the same agreement for every node, the node opens the fence. Otherwise
//!    it removes any node that has not agreed and whose heartbeats stopped long ago.

use std::{collections::HashMap, sync::Arc, time::Duration};

use kvstore_storage::{Fence, FenceAgreement, FenceNode, FenceOperation, NodeId};

use super::{
    connection::CacheConnection,
    fencing::{AgreementResult, UnresolvedWrite},
    write_guard::CacheCoordinator,
};
use crate::{
    boot_instant::BootInstant,
    redis_cache::limits::{
        CACHE_FENCE_POLL_MS, CACHE_REOPEN_BACKOFF_MS_MAX, CACHE_REOPEN_BACKOFF_MS_MIN,
        CACHE_STUCK_MS,
    },
};

/// How many heartbeats a node sends within `heartbeat_age_max`.
const HEARTBEATS_PER_AGE_MAX: u32 = 4;

/// Maintains the fence for this node until the task is aborted.
pub(super) async fn maintain_fence(coordinator: Arc<CacheCoordinator>) {
    let mut keeper = FenceKeeper {
        coordinator,
        last_heartbeats: HashMap::new(),
        open_since: None,
        closed_since: None,
        reopen_backoff: Duration::ZERO,
        has_warned: false,
    };

    loop {
        let reconnector = Arc::clone(&keeper.coordinator.reconnector);
        // Subscribe before the step, so that a reconnect during the step is not missed.
        let reconnected = reconnector.reconnected.notified();
        keeper.step().await;
        keeper.coordinator.metrics.set_state(keeper.coordinator.state());

        // Wake up early after a reconnect, because the new connection may lead to a different
        // instance.
        let _ = tokio::time::timeout(Duration::from_millis(CACHE_FENCE_POLL_MS), reconnected).await;
    }
}

struct FenceKeeper {
    coordinator: Arc<CacheCoordinator>,
    /// The last heartbeat of each node that has not yet agreed to reopen the fence.
    last_heartbeats: HashMap<NodeId, SeenHeartbeat>,
    /// Since when this node has seen the fence open, or `None` if it is closed.
    open_since: Option<BootInstant>,
    /// Since when this node has seen the fence closed, or `None` if it is open.
    closed_since: Option<BootInstant>,
    /// The minimum time for which the fence stays closed. It grows each time the fence closes again
    /// soon after opening.
    reopen_backoff: Duration,
    has_warned: bool,
}

/// A node's heartbeat counter, and when this node first saw that value.
struct SeenHeartbeat {
    count: u64,
    since: BootInstant,
}

impl FenceKeeper {
    /// Runs one maintenance round. Errors from the backing store are ignored, because the lease
    /// then expires on its own and the next round tries again.
    async fn step(&mut self) {
        let coordinator = Arc::clone(&self.coordinator);
        let is_closed = coordinator.lease.get().is_none_or(|lease| !lease.fence.open);
        let heartbeat_interval = coordinator.times.heartbeat_age_max / HEARTBEATS_PER_AGE_MAX;
        let is_heartbeat_due =
            coordinator.since_heartbeat().is_none_or(|age| age > heartbeat_interval);

        if !coordinator.reconnector.has_redis() {
            if is_heartbeat_due {
                self.keep_closed().await;
            }
            return;
        }

        let connection = coordinator.reconnector.current();
        // A heartbeat carries this node's agreement to reopen the fence, and a plain read does not.
        let wants_to_reopen = is_closed && connection.is_some();
        let needs_heartbeat = is_heartbeat_due || wants_to_reopen;
        let operation = if needs_heartbeat {
            FenceOperation::Heartbeat { agreed: coordinator.fencing.agreement() }
        } else {
            FenceOperation::Read
        };

        let Ok(fence) = coordinator.run_fence_operation(operation).await else { return };
        let Some(connection) = connection else { return };

        if fence.open {
            self.observe_open();
            if *fence.instance == *connection.instance {
                coordinator.reconnector.log_cache_on()
            } else {
                // This node's markers go to a different instance than the one that serves hits.
                self.close().await
            }
            return;
        }

        let may_reopen = self.observe_closed();
        if may_reopen {
            self.reopen(&connection, &fence).await;
        }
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
        if let Ok((write, _)) = self.coordinator.ensure_closed(None).await {
            self.coordinator.fencing.record_finished(write);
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
        self.last_heartbeats
            .retain(|node, _| pending_nodes.iter().any(|pending| pending.node == *node));

        for &&FenceNode { node, heartbeats, .. } in pending_nodes {
            let seen = self
                .last_heartbeats
                .entry(node)
                .or_insert(SeenHeartbeat { count: heartbeats, since: now });
            if seen.count != heartbeats {
                *seen = SeenHeartbeat { count: heartbeats, since: now };
            }

            if seen.since.until(now) > self.coordinator.times.node_removal {
                // The next round shows whether this succeeded.
                let removal = FenceOperation::Remove { node, heartbeats };
                let _ = self.coordinator.run_fence_operation(removal).await;
            }
        }
    }

    fn observe_open(&mut self) {
        self.closed_since = None;
        self.has_warned = false;
        self.open_since.get_or_insert_with(BootInstant::now);
    }

    /// Records that the fence is closed, and returns whether it is time to reopen it. The backoff
    /// prevents a flapping Redis from making writes wait for leases after every failure.
    fn observe_closed(&mut self) -> bool {
        if let Some(open_since) = self.open_since.take() {
            let min = Duration::from_millis(CACHE_REOPEN_BACKOFF_MS_MIN);
            let max = Duration::from_millis(CACHE_REOPEN_BACKOFF_MS_MAX);
            let closed_quickly = open_since.elapsed() < max;
            self.reopen_backoff = if closed_quickly {
                (self.reopen_backoff * 2).clamp(min, max)
            } else {
                Duration::ZERO
            };
        }

        let since = self.closed_since.get_or_insert_with(BootInstant::now).elapsed();
        if !self.has_warned && since > self.reopen_backoff + Duration::from_millis(CACHE_STUCK_MS) {
            self.has_warned = true;
            tracing::warn!(
                "the cache is still disabled because another node of this store has no REDIS_URL, \
                 has a different one, or has crashed"
            );
        }

        since >= self.reopen_backoff
    }
}
