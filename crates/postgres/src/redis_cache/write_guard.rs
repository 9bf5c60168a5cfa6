//! Keeps the cache from serving the data that a write replaces. `CachedStore` calls `prepare_write`
//! and passes the resulting guard to the backing store. The backing store calls the guard's
//! `is_valid_for` and `begin` before it writes, and `end` once the outcome is known.
//!
//! A write normally sets markers on its keys, which stay until the guard is dropped. If that is
//! impossible, the write closes the fence and waits until the leases of all nodes have expired (see
//! [the protocol](super)).

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use kvstore_storage::{CacheWriteGuard, StoreError};
use kvstore_types::Key;

use super::{
    connection::CacheConnection,
    coordinator::CacheCoordinator,
    fencing::{ProtectionStart, WriteId, WriteToRegister},
    limits::CACHE_MARK_KEYS_MAX,
    scripts::ScriptReply,
};
use crate::boot_instant::BootInstant;

impl CacheCoordinator {
    /// Prevents the cache from serving the old data of `keys`. A write may reach the backing store
    /// only after this has succeeded.
    pub(super) async fn prepare_write(
        self: &Arc<Self>,
        keys: Arc<[Key]>,
    ) -> Result<PendingCacheWrite, StoreError> {
        // Once this node has joined the fence, the fence cannot reopen without its agreement.
        let lease = self.ensure_joined().await?;

        let Some(connection) = self.reconnector.current() else {
            return self.prepare_without_markers(keys).await;
        };
        let Some(marked) = self.fencing.register_marked(&connection.instance, &lease.fence) else {
            // For example, the fence is open for another Redis instance.
            return self.prepare_without_markers(keys).await;
        };

        let marker: Arc<str> = self.ids.next().into();
        let mut guard = PendingCacheWrite::new(self, marked.id, keys);
        guard.marker = Some(Arc::clone(&marker));

        let is_marked = self.mark(&connection, &guard.keys, &marker).await;
        if !is_marked {
            let unprotected = self.ensure_closed(WriteToRegister::Existing(marked.id)).await?;
            guard.write = unprotected.id;
            self.wait_for_leases(unprotected.closed_since).await;
            return Ok(guard);
        }

        if let ProtectionStart::AfterLeases { closed_since } = marked.protection_start {
            self.wait_for_leases(closed_since).await;
        }
        Ok(guard)
    }

    async fn prepare_without_markers(
        self: &Arc<Self>,
        keys: Arc<[Key]>,
    ) -> Result<PendingCacheWrite, StoreError> {
        let unprotected = self.ensure_closed(WriteToRegister::New).await?;
        let guard = PendingCacheWrite::new(self, unprotected.id, keys);
        self.wait_for_leases(unprotected.closed_since).await;
        Ok(guard)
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

    /// Waits until every lease that was granted before the fence was closed has expired.
    async fn wait_for_leases(&self, closed_since: BootInstant) {
        let needed = self.times.lease + self.times.lease_margin;
        loop {
            let remaining = needed.saturating_sub(closed_since.elapsed());
            if remaining.is_zero() {
                return;
            }
            tokio::time::sleep(remaining).await;
        }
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
    /// Set between `begin` and `end`.
    may_take_effect: AtomicBool,
}

impl PendingCacheWrite {
    fn new(coordinator: &Arc<CacheCoordinator>, write: WriteId, keys: Arc<[Key]>) -> Self {
        Self {
            coordinator: Arc::clone(coordinator),
            write,
            keys,
            marker: None,
            created_at: BootInstant::now(),
            may_take_effect: AtomicBool::new(false),
        }
    }
}

impl CacheWriteGuard for PendingCacheWrite {
    /// The guard is valid only during the run of the database server in which it was created,
    /// because a failover can roll the fence back. The guard also expires, because the other nodes
    /// may remove a stalled node from the fence.
    fn is_valid_for(&self, server: u64) -> bool {
        if self.write.server != server {
            // Make the next write join the new server first.
            self.coordinator.forget_heartbeat();
            return false;
        }
        // `CACHE_NODE_REMOVAL_MS` includes this lifetime in the wait before a node is removed.
        let lifetime = self.coordinator.times.heartbeat_age_max * 2;
        self.created_at.elapsed() <= lifetime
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
