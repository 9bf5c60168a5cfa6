//! Cache invalidation for writes: sets marks in Redis before a write, closes the fence where it can't, and keeps the lease.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{BackingStore, Cover, Fence, Reason, StoreError, Turn};
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{
    background_ops::BackgroundOps,
    config::CacheTimes,
    connection::Connection,
    fencing::{Fencing, WriteId},
    lease::{LastLease, Lease},
    metrics::{CacheMetrics, CacheState},
    names::Names,
    reconnect::Reconnector,
    scripts::ScriptReply,
};
use crate::{
    boot_instant::BootInstant,
    redis_cache::limits::{CACHE_FENCE_TURN_MS_MAX, CACHE_MARK_KEYS_MAX},
};

/// What a node does to keep cached answers true.
pub(super) struct WriteGuard {
    pub(super) backing_store: Arc<dyn BackingStore>,
    pub(super) names: Arc<Names>,
    pub(super) times: CacheTimes,
    pub(super) links: Arc<Reconnector>,
    pub(super) chores: BackgroundOps,
    pub(super) lease: LastLease,
    pub(super) fencing: Fencing,
    pub(super) metrics: CacheMetrics,
    /// When the last beat that arrived was sent.
    last_beat: Mutex<Option<BootInstant>>,
    /// One turn for all writes that need it.
    closing: tokio::sync::Mutex<()>,
}

impl WriteGuard {
    pub(super) fn new(
        backing_store: Arc<dyn BackingStore>,
        times: CacheTimes,
        (links, chores): (Arc<Reconnector>, BackgroundOps),
        names: Arc<Names>,
        metrics: CacheMetrics,
    ) -> Self {
        Self {
            backing_store,
            names,
            times,
            links,
            chores,
            lease: LastLease::default(),
            fencing: Fencing::default(),
            metrics,
            last_beat: Mutex::new(None),
            closing: tokio::sync::Mutex::new(()),
        }
    }

    /// Takes a turn, within a time, and keeps what it shows.
    pub(super) async fn take(&self, turn: Turn) -> Result<Fence, StoreError> {
        let asked = BootInstant::now();
        let limit = Duration::from_millis(CACHE_FENCE_TURN_MS_MAX);
        let fence =
            match tokio::time::timeout(limit, self.backing_store.fence(self.names.node, &turn))
                .await
            {
                Ok(Ok(fence)) => fence,
                // A turn is no write of a caller's: whether it was taken or not, taking it again is safe.
                Ok(Err(StoreError::Unknown(why))) => {
                    return Err(why.reason.caused_by(why.cause.unwrap_or_default()));
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => {
                    return Err(Reason::DatabaseUnavailable
                        .caused_by("the fence of the cache could not be reached in time"));
                }
            };
        let is_other_server = self.fencing.reach(fence.server);
        if is_other_server {
            *self.last_beat.lock() = None;
        }
        let has_joined = match turn {
            Turn::Close | Turn::Beat { agreed: None } => true,
            // What it had agreed to elsewhere stands there now, and is to be taken back first.
            Turn::Beat { .. } => !is_other_server,
            _ => false,
        };
        if has_joined {
            // After a long silence others may have removed this node, and gone on without it.
            if self.since_beat().is_none_or(|age| age > self.times.lapse) {
                self.fencing.lapsed();
            }
            *self.last_beat.lock() = Some(asked);
        }
        self.fencing.saw(&fence, BootInstant::now());
        self.metrics.epoch(fence.epoch);
        self.lease.saw(fence.clone(), asked);
        Ok(fence)
    }

    /// Takes leave of the others, if no write is under way. Where that fails, they find out that this node's beats stand still.
    pub(super) async fn leave(&self) {
        *self.last_beat.lock() = None;
        if self.fencing.is_idle(BootInstant::now()) {
            let _ = self.take(Turn::Leave).await;
        }
    }

    /// How the cache is.
    pub(super) fn state(&self) -> CacheState {
        let Some(link) = self.links.current() else { return CacheState::Off };
        let vouches = self
            .lease
            .get()
            .is_some_and(|lease| lease.vouches(&link, &self.times, BootInstant::now()));
        if vouches { CacheState::On } else { CacheState::Closed }
    }

    pub(super) fn since_beat(&self) -> Option<Duration> {
        self.last_beat.lock().map(BootInstant::elapsed)
    }

    /// Makes sure that others count with this node, and gives the fence as it was last seen.
    async fn joined(&self) -> Result<Arc<Lease>, StoreError> {
        // Read before the beat is looked at: it is not of a server that this node has not joined.
        let fresh = || {
            self.lease
                .get()
                .filter(|_| self.since_beat().is_some_and(|age| age <= self.times.lapse))
        };
        // The first beat at another server may only take back what was agreed to before.
        for _ in 0..3 {
            if let Some(lease) = fresh() {
                return Ok(lease);
            }
            let _one = self.one().await?;
            if fresh().is_none() {
                self.take(Turn::Beat { agreed: self.fencing.agreement() }).await?;
            }
        }
        Err(Reason::DatabaseUnavailable.caused_by("the database changes all the time"))
    }

    /// The turn of one for all. Where the backing store does not answer, those who wait must not ask one after the other.
    async fn one(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, StoreError> {
        let waited = tokio::time::timeout(
            Duration::from_millis(CACHE_FENCE_TURN_MS_MAX),
            self.closing.lock(),
        )
        .await;
        waited.map_err(|_| {
            Reason::DatabaseUnavailable
                .caused_by("the fence of the cache could not be reached in time")
        })
    }

    /// Brings a write of these keys under cover. Only after that may it reach the backing store.
    pub(super) async fn cover(self: &Arc<Self>, keys: Arc<[Key]>) -> Result<Covered, StoreError> {
        let lease = self.joined().await?;
        let Some(link) = self.links.current() else { return self.cover_bare(keys).await };
        let Some((write, before)) = self.fencing.enter_marked(&link.instance, &lease.fence) else {
            return self.cover_bare(keys).await;
        };
        let mark: Arc<str> = self.names.next().into();
        let mut covered = self.covered(write, keys, Some(Arc::clone(&mark)));
        if self.mark(&link, &covered.keys, &mark).await {
            if let Some(before) = before {
                self.wait_for_leases(before).await;
            }
            return Ok(covered);
        }
        let since;
        (covered.write, since) = self.close_for(Some(write)).await?;
        self.wait_for_leases(since).await;
        Ok(covered)
    }

    async fn cover_bare(self: &Arc<Self>, keys: Arc<[Key]>) -> Result<Covered, StoreError> {
        let (write, since) = self.close_for(None).await?;
        let covered = self.covered(write, keys, None);
        self.wait_for_leases(since).await;
        Ok(covered)
    }

    fn covered(
        self: &Arc<Self>,
        write: WriteId,
        keys: Arc<[Key]>,
        mark: Option<Arc<str>>,
    ) -> Covered {
        Covered {
            guard: Arc::clone(self),
            write,
            keys,
            mark,
            since: BootInstant::now(),
            begun: AtomicBool::new(false),
        }
    }

    /// Closes the fence, unless it is closed and this node has not agreed since.
    pub(super) async fn close_for(
        &self,
        write: Option<WriteId>,
    ) -> Result<(WriteId, BootInstant), StoreError> {
        if let Some(entered) = self.fencing.enter_bare(write) {
            return Ok(entered);
        }
        let _one = self.one().await?;
        if let Some(entered) = self.fencing.enter_bare(write) {
            return Ok(entered);
        }
        // Where others do not know this node, it can't go by what they closed.
        let seen = self.lease.get().filter(|_| self.since_beat().is_some());
        if let Some(entered) =
            seen.and_then(|lease| self.fencing.adopt(write, &lease.fence, BootInstant::now()))
        {
            return Ok(entered);
        }
        let closed = self.take(Turn::Close).await?;
        self.metrics.closings.increment(1);
        Ok(self.fencing.closed(write, closed.epoch, BootInstant::now()))
    }

    /// Waits until every lease that was taken before the closing has ended.
    async fn wait_for_leases(&self, since: BootInstant) {
        let needed = self.times.lease + self.times.lease_margin;
        while let Some(left) = needed.checked_sub(since.elapsed()).filter(|left| !left.is_zero()) {
            tokio::time::sleep(left).await;
        }
    }

    /// Sets a mark on all keys. `false` where that is not certain; the connection is given up then.
    pub(super) async fn mark(&self, link: &Arc<Connection>, keys: &[Key], mark: &str) -> bool {
        for chunk in keys.chunks(CACHE_MARK_KEYS_MAX) {
            let answer = link.mark(chunk, mark, self.times.mark).await;
            match self.links.checked(link, answer) {
                Some(ScriptReply::Done) => {}
                Some(ScriptReply::Refused) => {
                    self.links.give_up(link, "it was too slow to mark a write");
                    return false;
                }
                Some(ScriptReply::OtherInstance) => {
                    self.links.give_up(link, super::REPLACED);
                    return false;
                }
                None => return false,
            }
        }
        true
    }
}

pub(super) struct Covered {
    guard: Arc<WriteGuard>,
    write: WriteId,
    keys: Arc<[Key]>,
    /// The mark that was set, or may have been.
    mark: Option<Arc<str>>,
    since: BootInstant,
    /// Whether the write may take effect.
    begun: AtomicBool,
}

impl Cover for Covered {
    /// After too long a time others may have gone on without this node.
    fn holds(&self, server: u64) -> bool {
        if self.write.server != server {
            // The next write joins there first.
            *self.guard.last_beat.lock() = None;
            return false;
        }
        self.since.elapsed() <= self.guard.times.lapse * 2
    }

    fn begin(&self) {
        self.begun.store(true, Ordering::Release);
    }

    fn end(&self) {
        self.begun.store(false, Ordering::Release);
    }
}

impl Drop for Covered {
    fn drop(&mut self) {
        let WriteGuard { fencing, chores, times, .. } = &*self.guard;
        if *self.begun.get_mut() {
            let now = BootInstant::now();
            fencing.unknown(self.write, Arc::clone(&self.keys), now.after(times.mark), now);
            return;
        }
        fencing.ended(self.write);
        if let Some(mark) = self.mark.take() {
            chores.unmark(Arc::clone(&self.keys), mark);
        }
    }
}
