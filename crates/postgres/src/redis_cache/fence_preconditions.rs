//! Brings the fence into the state that a write needs, for `write_guard.rs`. Concurrent writes share
//! one operation on the fence.
//!
//! Every write needs its node to have joined the fence with a recent heartbeat, so that the fence
//! cannot reopen without the node's agreement. A write that cannot invalidate its keys in Redis
//! also needs the fence to be closed (see [the protocol](super)).

use std::{sync::Arc, time::Duration};

use kvstore_storage::{FenceOperation, RejectionReason, StoreError};

use super::{
    coordinator::{CacheCoordinator, fence_timeout_error},
    fencing::{UnprotectedWrite, WriteToRegister},
    lease::FenceLease,
    limits::CACHE_FENCE_OPERATION_MS_MAX,
};
use crate::boot_instant::BootInstant;

/// How often a write tries to join the fence. An attempt can fail if the database server has been
/// restarted or has failed over.
const JOIN_ATTEMPTS_MAX: usize = 3;

impl CacheCoordinator {
    /// Ensures that this node has joined the fence, and returns the latest lease.
    pub(super) async fn ensure_joined(&self) -> Result<Arc<FenceLease>, StoreError> {
        for _ in 0..JOIN_ATTEMPTS_MAX {
            if let Some(lease) = self.lease_if_joined() {
                return Ok(lease);
            }

            // Another write may have joined the fence while this one waited for the lock.
            let _lock = self.lock_fence().await?;
            if self.lease_if_joined().is_none() {
                let heartbeat = FenceOperation::Heartbeat { agreed: self.fencing.agreement() };
                self.run_fence_operation(heartbeat).await?;
            }
        }

        Err(RejectionReason::DatabaseUnavailable.caused_by("the database server keeps changing"))
    }

    /// Returns the latest lease if this node has joined the fence and its last heartbeat is recent.
    fn lease_if_joined(&self) -> Option<Arc<FenceLease>> {
        let lease = self.lease.get()?;
        (lease.has_joined && self.has_recent_heartbeat()).then_some(lease)
    }

    /// Ensures that the fence is closed, and registers `write` as one that relies on this. The fence
    /// then stays closed until the write has finished.
    pub(super) async fn ensure_closed(
        &self,
        write: WriteToRegister,
    ) -> Result<UnprotectedWrite, StoreError> {
        if let Some(registered) = self.fencing.register_if_kept_closed(write) {
            return Ok(registered);
        }

        // Another write may have closed the fence while this write waited for the lock.
        let _lock = self.lock_fence().await?;
        if let Some(registered) = self.fencing.register_if_kept_closed(write) {
            return Ok(registered);
        }

        if let Some(registered) = self.register_if_closed_by_others(write) {
            return Ok(registered);
        }

        let closed = self.run_fence_operation(FenceOperation::Close).await?;
        self.metrics.closings.increment(1);
        Ok(self.fencing.register_after_closing(write, closed.epoch, BootInstant::now()))
    }

    /// Registers a write if the latest lease shows that the fence is closed already.
    fn register_if_closed_by_others(&self, write: WriteToRegister) -> Option<UnprotectedWrite> {
        let lease = self.lease.get()?;

        // A node that has not joined cannot rely on another node having closed the fence. The last
        // heartbeat is forgotten when the node leaves or finds a new server.
        let is_member = lease.has_joined && self.since_heartbeat().is_some();
        if !is_member {
            return None;
        }
        self.fencing.register_if_seen_closed(write, &lease.fence, BootInstant::now())
    }

    /// Acquires the lock for a fence operation that concurrent writes share. The wait has a
    /// timeout. Without one, if the backing store stopped responding, each queued write would have
    /// to wait for the operations of all earlier writes to time out.
    async fn lock_fence(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, StoreError> {
        let limit = Duration::from_millis(CACHE_FENCE_OPERATION_MS_MAX);
        tokio::time::timeout(limit, self.fence_lock.lock()).await.map_err(|_| fence_timeout_error())
    }
}
