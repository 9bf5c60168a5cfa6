//! Defines `CacheCoordinator`, which holds the parts of a node's cache and runs the node's
//! operations on the fence. Reads, writes (`write_guard.rs`) and `fence_keeper.rs` share it.
//!
//! Each operation returns the fence, and that reading becomes the node's lease (see [the
//! protocol](super)).

use std::{sync::Arc, time::Duration};

use kvstore_storage::{BackingStore, Fence, FenceOperation, RejectionReason, StoreError};
use parking_lot::Mutex;

use super::{
    background_ops::BackgroundOps,
    config::CacheTimes,
    connection::CacheConnection,
    fencing::FenceTracker,
    id_generator::IdGenerator,
    lease::LastLease,
    limits::CACHE_FENCE_OPERATION_MS_MAX,
    metrics::{CacheMetrics, CacheState},
    payload::CachePayload,
    reconnect::Reconnector,
};
use crate::boot_instant::BootInstant;

/// The per-node state that keeps the cache consistent with writes.
pub(super) struct CacheCoordinator {
    pub(super) backing_store: Arc<dyn BackingStore>,
    pub(super) ids: Arc<IdGenerator>,
    pub(super) times: CacheTimes,
    pub(super) reconnector: Arc<Reconnector>,
    pub(super) background_ops: BackgroundOps,
    pub(super) lease: LastLease,
    pub(super) fencing: FenceTracker,
    pub(super) metrics: CacheMetrics,
    /// When the last successful heartbeat was sent.
    last_heartbeat: Mutex<Option<BootInstant>>,
    /// Lets concurrent writes share one fence operation.
    pub(super) fence_lock: tokio::sync::Mutex<()>,
}

impl CacheCoordinator {
    pub(super) fn new(
        backing_store: Arc<dyn BackingStore>,
        times: CacheTimes,
        reconnector: Arc<Reconnector>,
        background_ops: BackgroundOps,
        ids: Arc<IdGenerator>,
        metrics: CacheMetrics,
    ) -> Self {
        Self {
            backing_store,
            ids,
            times,
            reconnector,
            background_ops,
            lease: LastLease::default(),
            fencing: FenceTracker::default(),
            metrics,
            last_heartbeat: Mutex::new(None),
            fence_lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Runs a fence operation with a timeout, and records the resulting fence.
    pub(super) async fn run_fence_operation(
        &self,
        operation: FenceOperation,
    ) -> Result<Fence, StoreError> {
        let requested_at = BootInstant::now();
        let fence = self.send_fence_operation(&operation).await?;

        let has_server_changed = self.fencing.observe_server(fence.server);
        if has_server_changed {
            self.forget_heartbeat();
        }

        let has_joined = match operation {
            // These operations write the node's row.
            FenceOperation::Close | FenceOperation::Heartbeat { agreed: None } => true,
            // An agreement that was meant for the previous server could open the new server's fence
            // too early. The node then joins only with the next heartbeat, which withdraws it.
            FenceOperation::Heartbeat { agreed: Some(_) } => !has_server_changed,
            FenceOperation::Read
            | FenceOperation::Open(_)
            | FenceOperation::Remove { .. }
            | FenceOperation::Leave => false,
        };
        if has_joined {
            self.record_heartbeat(requested_at);
        }

        self.fencing.observe_fence(&fence, BootInstant::now());
        self.metrics.set_epoch(fence.epoch);
        self.lease.update(&fence, requested_at, has_joined);
        Ok(fence)
    }

    async fn send_fence_operation(&self, operation: &FenceOperation) -> Result<Fence, StoreError> {
        let limit = Duration::from_millis(CACHE_FENCE_OPERATION_MS_MAX);
        let request = self.backing_store.fence(self.ids.node, operation);

        match tokio::time::timeout(limit, request).await {
            // Report an unknown outcome as a rejection, because a fence operation is always safe to
            // retry and is not the client's write.
            Ok(Err(StoreError::Unknown(rejection))) => {
                Err(rejection.reason.caused_by(rejection.cause.unwrap_or_default()))
            }
            Ok(result) => result,
            Err(_) => Err(fence_timeout_error()),
        }
    }

    fn record_heartbeat(&self, sent_at: BootInstant) {
        // After a long gap, the other nodes may have removed this node and opened the fence without
        // it.
        if !self.has_recent_heartbeat() {
            self.fencing.record_lapse();
        }
        *self.last_heartbeat.lock() = Some(sent_at);
    }

    /// Makes the next write join the fence again.
    pub(super) fn forget_heartbeat(&self) {
        *self.last_heartbeat.lock() = None;
    }

    /// Removes this node from the fence if it has no in-flight writes. If that fails, the other
    /// nodes remove it once its heartbeats have stopped.
    pub(super) async fn leave(&self) {
        self.forget_heartbeat();
        if self.fencing.is_idle(BootInstant::now()) {
            let _ = self.run_fence_operation(FenceOperation::Leave).await;
        }
    }

    /// Returns the current state of the cache.
    pub(super) fn state(&self) -> CacheState {
        let Some(connection) = self.reconnector.current() else { return CacheState::Off };
        if self.has_valid_lease(&connection) { CacheState::On } else { CacheState::FenceClosed }
    }

    /// Returns whether the latest lease allows this node to serve hits from `connection` now.
    pub(super) fn has_valid_lease(&self, connection: &CacheConnection) -> bool {
        let Some(lease) = self.lease.get() else { return false };
        lease.is_valid(connection, &self.times, BootInstant::now())
    }

    /// Returns whether the latest lease guarantees that `payload` is up to date now.
    pub(super) fn is_current(&self, payload: &CachePayload, connection: &CacheConnection) -> bool {
        let Some(lease) = self.lease.get() else { return false };
        lease.is_current(payload, connection, &self.times, BootInstant::now())
    }

    pub(super) fn since_heartbeat(&self) -> Option<Duration> {
        self.last_heartbeat.lock().map(BootInstant::elapsed)
    }

    pub(super) fn has_recent_heartbeat(&self) -> bool {
        self.since_heartbeat().is_some_and(|age| age <= self.times.heartbeat_age_max)
    }
}

pub(super) fn fence_timeout_error() -> StoreError {
    RejectionReason::DatabaseUnavailable.caused_by("timed out accessing the cache fence")
}
