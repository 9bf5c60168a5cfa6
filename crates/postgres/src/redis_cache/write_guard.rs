//! Cache invalidation for writes: sets marks in Redis before a write, closes the fence where it can't, and keeps the lease.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{BackingStore, CacheWriteGuard, Fence, FenceOperation, Reason, StoreError};
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{
    background_ops::BackgroundOps,
    config::CacheTimes,
    connection::Connection,
    fencing::{Fencing, WriteId},
    id_generator::IdGenerator,
    lease::{LastLease, Lease},
    metrics::{CacheMetrics, CacheState},
    reconnect::Reconnector,
    scripts::ScriptReply,
};
use crate::{
    boot_instant::BootInstant,
    redis_cache::limits::{CACHE_FENCE_OPERATION_MS_MAX, CACHE_MARK_KEYS_MAX},
};

/// What a node does to keep cached answers true.
pub(super) struct CacheCoordinator {
    pub(super) backing_store: Arc<dyn BackingStore>,
    pub(super) ids: Arc<IdGenerator>,
    pub(super) times: CacheTimes,
    pub(super) reconnector: Arc<Reconnector>,
    pub(super) background_ops: BackgroundOps,
    pub(super) lease: LastLease,
    pub(super) fencing: Fencing,
    pub(super) metrics: CacheMetrics,
    /// When the last beat that arrived was sent.
    last_heartbeat: Mutex<Option<BootInstant>>,
    /// One turn for all writes that need it.
    fence_lock: tokio::sync::Mutex<()>,
}

impl CacheCoordinator {
    pub(super) fn new(
        backing_store: Arc<dyn BackingStore>,
        times: CacheTimes,
        (reconnector, background_ops): (Arc<Reconnector>, BackgroundOps),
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
            fencing: Fencing::default(),
            metrics,
            last_heartbeat: Mutex::new(None),
            fence_lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Takes a turn, within a time, and keeps what it shows.
    pub(super) async fn run_fence_operation(
        &self,
        operation: FenceOperation,
    ) -> Result<Fence, StoreError> {
        let requested_at = BootInstant::now();
        let limit = Duration::from_millis(CACHE_FENCE_OPERATION_MS_MAX);
        let fence =
            match tokio::time::timeout(limit, self.backing_store.fence(self.ids.node, &operation))
                .await
            {
                Ok(Ok(fence)) => fence,
                // A turn is no write of a caller's: whether it was taken or not, taking it again is safe.
                Ok(Err(StoreError::Unknown(rejection))) => {
                    return Err(rejection.reason.caused_by(rejection.cause.unwrap_or_default()));
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => {
                    return Err(Reason::DatabaseUnavailable
                        .caused_by("the fence of the cache could not be reached in time"));
                }
            };
        let is_other_server = self.fencing.observe_server(fence.server);
        if is_other_server {
            *self.last_heartbeat.lock() = None;
        }
        let has_joined = match operation {
            FenceOperation::Close | FenceOperation::Heartbeat { agreed: None } => true,
            // What it had agreed to elsewhere stands there now, and is to be taken back first.
            FenceOperation::Heartbeat { .. } => !is_other_server,
            _ => false,
        };
        if has_joined {
            // After a long silence others may have removed this node, and gone on without it.
            if self.since_heartbeat().is_none_or(|age| age > self.times.lapse) {
                self.fencing.record_lapse();
            }
            *self.last_heartbeat.lock() = Some(requested_at);
        }
        self.fencing.observe_fence(&fence, BootInstant::now());
        self.metrics.epoch(fence.epoch);
        self.lease.update(fence.clone(), requested_at);
        Ok(fence)
    }

    /// Takes leave of the others, if no write is under way. Where that fails, they find out that this node's beats stand still.
    pub(super) async fn leave(&self) {
        *self.last_heartbeat.lock() = None;
        if self.fencing.is_idle(BootInstant::now()) {
            let _ = self.run_fence_operation(FenceOperation::Leave).await;
        }
    }

    /// How the cache is.
    pub(super) fn state(&self) -> CacheState {
        let Some(connection) = self.reconnector.current() else { return CacheState::Off };
        let is_valid = self
            .lease
            .get()
            .is_some_and(|lease| lease.is_valid(&connection, &self.times, BootInstant::now()));
        if is_valid { CacheState::On } else { CacheState::Closed }
    }

    pub(super) fn since_heartbeat(&self) -> Option<Duration> {
        self.last_heartbeat.lock().map(BootInstant::elapsed)
    }

    /// Makes sure that others count with this node, and gives the fence as it was last seen.
    async fn ensure_joined(&self) -> Result<Arc<Lease>, StoreError> {
        // Read before the beat is looked at: it is not of a server that this node has not joined.
        let fresh = || {
            self.lease
                .get()
                .filter(|_| self.since_heartbeat().is_some_and(|age| age <= self.times.lapse))
        };
        // The first beat at another server may only take back what was agreed to before.
        for _ in 0..3 {
            if let Some(lease) = fresh() {
                return Ok(lease);
            }
            let _lock = self.lock_fence().await?;
            if fresh().is_none() {
                self.run_fence_operation(FenceOperation::Heartbeat {
                    agreed: self.fencing.agreement(),
                })
                .await?;
            }
        }
        Err(Reason::DatabaseUnavailable.caused_by("the database changes all the time"))
    }

    /// The turn of one for all. Where the backing store does not answer, those who wait must not ask one after the other.
    async fn lock_fence(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, StoreError> {
        let waited = tokio::time::timeout(
            Duration::from_millis(CACHE_FENCE_OPERATION_MS_MAX),
            self.fence_lock.lock(),
        )
        .await;
        waited.map_err(|_| {
            Reason::DatabaseUnavailable
                .caused_by("the fence of the cache could not be reached in time")
        })
    }

    /// Brings a write of these keys under cover. Only after that may it reach the backing store.
    pub(super) async fn prepare_write(
        self: &Arc<Self>,
        keys: Arc<[Key]>,
    ) -> Result<PendingCacheWrite, StoreError> {
        let lease = self.ensure_joined().await?;
        let Some(connection) = self.reconnector.current() else {
            return self.prepare_without_markers(keys).await;
        };
        let Some((write, before)) =
            self.fencing.register_marked(&connection.instance, &lease.fence)
        else {
            return self.prepare_without_markers(keys).await;
        };
        let mark: Arc<str> = self.ids.next().into();
        let mut pending_write = self.pending_write(write, keys, Some(Arc::clone(&mark)));
        if self.mark(&connection, &pending_write.keys, &mark).await {
            if let Some(before) = before {
                self.wait_for_leases(before).await;
            }
            return Ok(pending_write);
        }
        let since;
        (pending_write.write, since) = self.ensure_closed(Some(write)).await?;
        self.wait_for_leases(since).await;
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
        mark: Option<Arc<str>>,
    ) -> PendingCacheWrite {
        PendingCacheWrite {
            coordinator: Arc::clone(self),
            write,
            keys,
            mark,
            since: BootInstant::now(),
            has_started: AtomicBool::new(false),
        }
    }

    /// Closes the fence, unless it is closed and this node has not agreed since.
    pub(super) async fn ensure_closed(
        &self,
        write: Option<WriteId>,
    ) -> Result<(WriteId, BootInstant), StoreError> {
        if let Some(registered) = self.fencing.register_unprotected(write) {
            return Ok(registered);
        }
        let _lock = self.lock_fence().await?;
        if let Some(registered) = self.fencing.register_unprotected(write) {
            return Ok(registered);
        }
        // Where others do not know this node, it can't go by what they closed.
        let joined_lease = self.lease.get().filter(|_| self.since_heartbeat().is_some());
        if let Some(registered) = joined_lease.and_then(|lease| {
            self.fencing.register_if_closed(write, &lease.fence, BootInstant::now())
        }) {
            return Ok(registered);
        }
        let closed = self.run_fence_operation(FenceOperation::Close).await?;
        self.metrics.closings.increment(1);
        Ok(self.fencing.closed(write, closed.epoch, BootInstant::now()))
    }

    /// Waits until every lease that was taken before the closing has ended.
    async fn wait_for_leases(&self, since: BootInstant) {
        let needed = self.times.lease + self.times.lease_margin;
        while let Some(remaining) =
            needed.checked_sub(since.elapsed()).filter(|remaining| !remaining.is_zero())
        {
            tokio::time::sleep(remaining).await;
        }
    }

    /// Sets a mark on all keys. `false` where that is not certain; the connection is given up then.
    pub(super) async fn mark(
        &self,
        connection: &Arc<Connection>,
        keys: &[Key],
        mark: &str,
    ) -> bool {
        for chunk in keys.chunks(CACHE_MARK_KEYS_MAX) {
            let reply = connection.mark(chunk, mark, self.times.marker_ttl).await;
            match self.reconnector.check_reply(connection, reply) {
                Some(ScriptReply::Done) => {}
                Some(ScriptReply::Rejected) => {
                    self.reconnector.disconnect(connection, "it was too slow to mark a write");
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

pub(super) struct PendingCacheWrite {
    coordinator: Arc<CacheCoordinator>,
    write: WriteId,
    keys: Arc<[Key]>,
    /// The mark that was set, or may have been.
    mark: Option<Arc<str>>,
    since: BootInstant,
    /// Whether the write may take effect.
    has_started: AtomicBool,
}

impl CacheWriteGuard for PendingCacheWrite {
    /// After too long a time others may have gone on without this node.
    fn is_valid_for(&self, server: u64) -> bool {
        if self.write.server != server {
            // The next write joins there first.
            *self.coordinator.last_heartbeat.lock() = None;
            return false;
        }
        self.since.elapsed() <= self.coordinator.times.lapse * 2
    }

    fn begin(&self) {
        self.has_started.store(true, Ordering::Release);
    }

    fn end(&self) {
        self.has_started.store(false, Ordering::Release);
    }
}

impl Drop for PendingCacheWrite {
    fn drop(&mut self) {
        let CacheCoordinator { fencing, background_ops, times, .. } = &*self.coordinator;
        if *self.has_started.get_mut() {
            let now = BootInstant::now();
            fencing.record_unknown(
                self.write,
                Arc::clone(&self.keys),
                now.after(times.marker_ttl),
                now,
            );
            return;
        }
        fencing.record_finished(self.write);
        if let Some(mark) = self.mark.take() {
            background_ops.unmark(Arc::clone(&self.keys), mark);
        }
    }
}
