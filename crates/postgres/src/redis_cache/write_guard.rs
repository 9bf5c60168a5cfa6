//! Cache invalidation for writes. This module sets markers in Redis before a write, closes the
//! fence if that fails, and maintains the lease.
//!
//! A *marker* keeps a key out of the cache while it is being written. The *fence* is a record in
//! the backing store, and nodes may use the cache only while it is open. A *lease* is a reading of
//! the fence that a node trusts for a limited time. `mod.rs` describes the protocol.
//!
//! Each node that writes has a row in the fence, which it updates with periodic *heartbeats*. A
//! closed fence reopens only after every row has *agreed* to that. A node agrees once all of its
//! in-flight writes have markers. The other nodes remove a row whose heartbeats have stopped.
//!
//! A *server* is one incarnation of the database server, which is one run from startup to shutdown.
//! A failover can roll the fence back, so what a node did on an earlier server does not count. An
//! *instance* is one Redis process with its data.
//!
//! A write passes through these steps:
//!
//! 1. `prepare_write` makes sure that this node has *joined* the fence with a recent heartbeat, so
//!    that the fence cannot reopen without this node's agreement.
//! 2. It sets the markers. If that fails, the write is *unprotected*, so `prepare_write` closes the
//!    fence and waits until the leases of all nodes have expired.
//! 3. The backing store receives the resulting `PendingCacheWrite`. It calls `is_valid_for` and
//!    `begin` before it writes, and `end` once the outcome is known.
//! 4. Dropping the guard queues the removal of the markers, unless the outcome is still unknown.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{
    BackingStore, CacheWriteGuard, Fence, FenceOperation, RejectionReason, StoreError,
};
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{
    background_ops::BackgroundOps,
    config::CacheTimes,
    connection::CacheConnection,
    fencing::{FenceTracker, WriteId},
    id_generator::IdGenerator,
    lease::{FenceLease, LastLease},
    metrics::{CacheMetrics, CacheState},
    payload::CachePayload,
    reconnect::Reconnector,
    scripts::ScriptReply,
};
use crate::{
    boot_instant::BootInstant,
    redis_cache::limits::{CACHE_FENCE_OPERATION_MS_MAX, CACHE_MARK_KEYS_MAX},
};

/// How often a write tries to join the fence. Several attempts are allowed, because the first
/// heartbeat to a new server does not count as joining if it carries an agreement that was meant
/// for the previous server.
const JOIN_ATTEMPTS_MAX: usize = 3;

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
    fence_lock: tokio::sync::Mutex<()>,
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

        let is_other_server = self.fencing.observe_server(fence.server);
        if is_other_server {
            *self.last_heartbeat.lock() = None;
        }

        // A node joins the fence by writing its own row, which `Close` and `Heartbeat` do.
        let has_joined = match operation {
            FenceOperation::Close | FenceOperation::Heartbeat { agreed: None } => true,
            // This heartbeat carried the node's agreement to reopen the fence. If it reached a new
            // server, it stored an agreement that was meant for the previous server, and that could
            // let the fence open too early. In that case, the node does not count as joined until a
            // later heartbeat has withdrawn the agreement.
            FenceOperation::Heartbeat { agreed: Some(_) } => !is_other_server,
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

    /// Removes this node from the fence if it has no in-flight writes. If that fails, the other
    /// nodes remove it once its heartbeats have stopped.
    pub(super) async fn leave(&self) {
        *self.last_heartbeat.lock() = None;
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

    fn has_recent_heartbeat(&self) -> bool {
        self.since_heartbeat().is_some_and(|age| age <= self.times.heartbeat_age_max)
    }

    /// Ensures that this node has joined the fence, and returns the latest lease.
    async fn ensure_joined(&self) -> Result<Arc<FenceLease>, StoreError> {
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

    /// Acquires the lock for a fence operation that concurrent writes share. The wait has a
    /// timeout. Without one, if the backing store stopped responding, each queued write would have
    /// to wait for the operations of all earlier writes to time out.
    async fn lock_fence(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, StoreError> {
        let limit = Duration::from_millis(CACHE_FENCE_OPERATION_MS_MAX);
        tokio::time::timeout(limit, self.fence_lock.lock()).await.map_err(|_| fence_timeout_error())
    }

    /// Prevents the cache from serving the old data of `keys`. A write may reach the backing store
    /// only after this has succeeded.
    pub(super) async fn prepare_write(
        self: &Arc<Self>,
        keys: Arc<[Key]>,
    ) -> Result<PendingCacheWrite, StoreError> {
        let lease = self.ensure_joined().await?;

        let Some(connection) = self.reconnector.current() else {
            return self.prepare_without_markers(keys).await;
        };
        // Registration fails if markers in this instance would not protect the write, for example
        // because the fence is open for another instance.
        let Some((write, closed_since)) =
            self.fencing.register_marked(&connection.instance, &lease.fence)
        else {
            return self.prepare_without_markers(keys).await;
        };

        let marker: Arc<str> = self.ids.next().into();
        let mut pending_write = self.pending_write(write, keys, Some(Arc::clone(&marker)));
        let is_marked = self.mark(&connection, &pending_write.keys, &marker).await;
        if is_marked {
            // `closed_since` is set if other nodes may still be reading from a previous Redis
            // instance, where the marker has no effect.
            if let Some(closed_since) = closed_since {
                self.wait_for_leases(closed_since).await;
            }
            return Ok(pending_write);
        }

        // The markers are not confirmed, so only a closed fence can protect the write.
        let (unprotected, closed_since) = self.ensure_closed(Some(write)).await?;
        pending_write.write = unprotected;
        self.wait_for_leases(closed_since).await;
        Ok(pending_write)
    }

    async fn prepare_without_markers(
        self: &Arc<Self>,
        keys: Arc<[Key]>,
    ) -> Result<PendingCacheWrite, StoreError> {
        let (write, since) = self.ensure_closed(None).await?;
        let pending_write = self.pending_write(write, keys, None);
        self.wait_for_leases(since).await;
        Ok(pending_write)
    }

    fn pending_write(
        self: &Arc<Self>,
        write: WriteId,
        keys: Arc<[Key]>,
        marker: Option<Arc<str>>,
    ) -> PendingCacheWrite {
        PendingCacheWrite {
            coordinator: Arc::clone(self),
            write,
            keys,
            marker,
            created_at: BootInstant::now(),
            may_take_effect: AtomicBool::new(false),
        }
    }

    /// Closes the fence, unless it is already closed and this node has not agreed to open it since.
    /// Registers `write`, or a new write, as unprotected. Returns its ID and the time since which
    /// the fence has been closed.
    ///
    /// The node can rely on a closed fence, because the fence cannot reopen without its agreement.
    /// `register_unprotected` succeeds only if the node already knows of such a closure, so each
    /// early return below saves a fence operation.
    pub(super) async fn ensure_closed(
        &self,
        write: Option<WriteId>,
    ) -> Result<(WriteId, BootInstant), StoreError> {
        if let Some(registered) = self.fencing.register_unprotected(write) {
            return Ok(registered);
        }

        // Another write may have closed the fence while this write waited for the lock.
        let _lock = self.lock_fence().await?;
        if let Some(registered) = self.fencing.register_unprotected(write) {
            return Ok(registered);
        }

        if let Some(registered) = self.register_if_closed_by_others(write) {
            return Ok(registered);
        }

        let closed = self.run_fence_operation(FenceOperation::Close).await?;
        self.metrics.closings.increment(1);
        Ok(self.fencing.record_closed(write, closed.epoch, BootInstant::now()))
    }

    /// Registers a write as unprotected if the latest lease shows that the fence is closed already.
    fn register_if_closed_by_others(
        &self,
        write: Option<WriteId>,
    ) -> Option<(WriteId, BootInstant)> {
        let lease = self.lease.get()?;

        // A node that has not joined cannot rely on another node having closed the fence. The last
        // heartbeat is forgotten when the node leaves or finds a new server.
        let is_member = lease.has_joined && self.since_heartbeat().is_some();
        if !is_member {
            return None;
        }
        self.fencing.register_if_closed(write, &lease.fence, BootInstant::now())
    }

    /// Waits until every lease that was granted before the fence was closed has expired.
    async fn wait_for_leases(&self, since: BootInstant) {
        let needed = self.times.lease + self.times.lease_margin;
        loop {
            let remaining = needed.saturating_sub(since.elapsed());
            if remaining.is_zero() {
                return;
            }
            tokio::time::sleep(remaining).await;
        }
    }

    /// Sets a marker on all keys. If that cannot be confirmed, discards the connection and returns
    /// `false`.
    pub(super) async fn mark(
        &self,
        connection: &Arc<CacheConnection>,
        keys: &[Key],
        marker: &str,
    ) -> bool {
        for chunk in keys.chunks(CACHE_MARK_KEYS_MAX) {
            let reply = connection.mark(chunk, marker, self.times.marker_ttl).await;
            match self.reconnector.check_reply(connection, reply) {
                Some(ScriptReply::Done) => {}
                Some(ScriptReply::Rejected) => {
                    self.reconnector
                        .disconnect(connection, "it was too slow to set an invalidation marker");
                    return false;
                }
                Some(ScriptReply::OtherInstance) => {
                    self.reconnector.disconnect(connection, super::REPLACED);
                    return false;
                }
                None => return false,
            }
        }

        true
    }
}

/// The protection of one write, which ends when this is dropped. If the write may still take effect
/// by then, its markers are left to expire.
pub(super) struct PendingCacheWrite {
    coordinator: Arc<CacheCoordinator>,
    write: WriteId,
    keys: Arc<[Key]>,
    /// The marker that was set or may have been set.
    marker: Option<Arc<str>>,
    created_at: BootInstant,
    /// Whether the write may take effect.
    may_take_effect: AtomicBool,
}

impl CacheWriteGuard for PendingCacheWrite {
    /// The guard is valid only on the server incarnation for which it was created. It also expires
    /// after twice `heartbeat_age_max`, because the other nodes may remove a stalled node from the
    /// fence.
    fn is_valid_for(&self, server: u64) -> bool {
        if self.write.server != server {
            // Make the next write join the new server first.
            *self.coordinator.last_heartbeat.lock() = None;
            return false;
        }
        self.created_at.elapsed() <= self.coordinator.times.heartbeat_age_max * 2
    }

    fn begin(&self) {
        self.may_take_effect.store(true, Ordering::Release);
    }

    fn end(&self) {
        self.may_take_effect.store(false, Ordering::Release);
    }
}

impl Drop for PendingCacheWrite {
    fn drop(&mut self) {
        let CacheCoordinator { fencing, background_ops, times, .. } = &*self.coordinator;
        if *self.may_take_effect.get_mut() {
            // The outcome is unknown, so the write counts as possible until its markers expire.
            let now = BootInstant::now();
            let until = now.after(times.marker_ttl);
            fencing.record_unknown(self.write, Arc::clone(&self.keys), until, now);
            return;
        }

        fencing.record_finished(self.write);
        if let Some(marker) = self.marker.take() {
            background_ops.unmark(Arc::clone(&self.keys), marker);
        }
    }
}

fn fence_timeout_error() -> StoreError {
    RejectionReason::DatabaseUnavailable.caused_by("timed out accessing the cache fence")
}
