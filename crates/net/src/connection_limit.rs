//! A connection limit with least-recently-used eviction. If all slots are in use, a new connection
//! evicts another one. The victim is the longest-waiting connection in the first of these groups
//! that is not empty:
//!
//! 1. Connections that have been idle for `GRACE_PERIOD`. A connection is idle if it has no request
//!    in flight, which includes a connection that has not sent complete request headers.
//! 2. Connections that have been stalled for `GRACE_PERIOD`. A connection is stalled while it waits
//!    for its client in the middle of a request or response.
//! 3. Connections that have been idle for less than `GRACE_PERIOD`.
//!
//! A connection whose request the server is processing is never evicted.
//!
//! This module does not access sockets, so an eviction has two steps. First, `SlotTable::evict`
//! moves the victim from `by_id` to the `closing` count and wakes it. The new connection is
//! admitted at once. Second, the victim's task calls `confirm_eviction` and closes the connection.
//! If a request has arrived in between, the victim returns to `by_id`, which may then exceed the
//! limit.
//!
//! A scan collects eviction candidates. A sweep is unrelated to eviction: it marks long-running
//! requests as slow, so that their tasks start to watch for a client that has disconnected.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
    task::Waker,
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use crate::drop_reason::DropReason;

/// Bounds two kinds of connections that are allowed in addition to the connection limit. The first
/// kind was asked to close and has not closed yet. The second kind stays open because a request
/// arrived after it was asked to close. The bound applies to each kind separately.
const OVERFLOW_MAX: usize = 128;
/// How long a new connection waits for evicted connections to close.
const CLOSE_WAIT: Duration = Duration::from_millis(10);
/// The time that a client has to send or continue a request before its connection becomes a
/// preferred eviction candidate.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long the result of a scan for eviction candidates is reused. Scanning all connections for
/// each new connection would be too slow.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between sweeps, which scan all connections for slow requests. Sweeps avoid the cost
/// of setting a timer for every request.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// A request is slow once this many sweeps have seen it. One sweep would not be enough, because it
/// can happen immediately after the request arrives.
const SWEEPS_UNTIL_SLOW: u8 = 2;

/// Limits the number of open connections across all listeners that share a clone of it. At the
/// limit, a new connection evicts the connection that has been idle the longest. If none can be
/// evicted, the new connection may only send a health probe.
#[derive(Debug, Clone)]
pub struct ConnectionLimit(pub(crate) Arc<ConnectionSlots>);

impl ConnectionLimit {
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self(ConnectionSlots::new(max))
    }

    /// Returns the maximum number of connections.
    #[must_use]
    pub fn max(&self) -> usize {
        self.0.max
    }
}

/// A connection's activity, as recorded by its own task, and whether it has been asked to close.
/// Times are in nanoseconds since `epoch`.
#[derive(Debug)]
pub struct ConnectionState {
    epoch: Instant,
    /// The time since which no request has been in flight, or `NEVER`.
    idle_since: AtomicU64,
    /// The time since which the server has been waiting for the client to send more of a body or
    /// read more of a response, or `NEVER`.
    stalled_since: AtomicU64,
    /// Whether the connection has been asked to close. `notify_close` wakes it when this is set.
    is_close_requested: AtomicBool,
    pub(crate) notify_close: Notify,
    /// The number of sweeps that have seen the request in flight.
    sweeps: AtomicU8,
    /// The connection's task, which is woken when its request becomes slow.
    pub(crate) task: OnceLock<Waker>,
    pub(crate) peer: OnceLock<SocketAddr>,
    is_drop_reported: AtomicBool,
}

/// The time that marks a connection as not idle, or as not stalled.
const NEVER: u64 = 0;

/// The reason why a connection can be evicted. The variants are in eviction order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionReason {
    Idle,
    Stalled,
    /// Idle for less than the grace period.
    RecentlyActive,
}

/// Why and since when a connection can be evicted. The fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Evictability {
    reason: EvictionReason,
    since: u64,
}

/// A connection that a scan found to be evictable. The smallest candidate is evicted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionCandidate {
    evictability: Evictability,
    id: u64,
}

impl ConnectionState {
    fn new(epoch: Instant) -> Self {
        let new = Self {
            epoch,
            idle_since: AtomicU64::new(NEVER),
            stalled_since: AtomicU64::new(NEVER),
            is_close_requested: AtomicBool::new(false),
            notify_close: Notify::new(),
            sweeps: AtomicU8::new(0),
            task: OnceLock::new(),
            peer: OnceLock::new(),
            is_drop_reported: AtomicBool::new(false),
        };
        new.mark_idle();
        new
    }

    /// Logs and counts that the server closes this connection. Only the first reason is reported.
    #[cold]
    pub fn report_drop(&self, reason: DropReason) {
        if !self.is_drop_reported.swap(true, Ordering::Relaxed) {
            reason.report(self.peer.get().copied());
        }
    }

    /// Returns the current time, which is always greater than `NEVER`.
    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX).max(NEVER + 1)
    }

    /// Records that a request has arrived.
    pub(crate) fn mark_busy(&self) {
        self.idle_since.store(NEVER, Ordering::Relaxed);
        self.sweeps.store(0, Ordering::Relaxed);
    }

    /// Returns whether the request in flight has been running for at least one full
    /// `SWEEP_INTERVAL`.
    pub(crate) fn is_slow(&self) -> bool {
        self.sweeps.load(Ordering::Relaxed) >= SWEEPS_UNTIL_SLOW
    }

    /// Records that the response is complete, although part of it may not have been sent yet.
    pub fn mark_idle(&self) {
        self.idle_since.store(self.now(), Ordering::Relaxed);
    }

    /// Records that the connection is blocked until the client sends more of a body or reads more
    /// of a response.
    pub fn mark_stalled(&self) {
        if !self.is_stalled() {
            self.stalled_since.store(self.now(), Ordering::Relaxed);
        }
    }

    /// Records that the client has made progress or that the server is no longer waiting for it.
    pub fn clear_stalled(&self) {
        if self.is_stalled() {
            self.stalled_since.store(NEVER, Ordering::Relaxed);
            // The client was still reading the last response, so the idle time starts only now.
            if self.idle_since.load(Ordering::Relaxed) != NEVER {
                self.mark_idle();
            }
        }
    }

    /// Returns whether the server is waiting for the client.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_since.load(Ordering::Relaxed) != NEVER
    }

    pub(crate) fn is_close_requested(&self) -> bool {
        self.is_close_requested.load(Ordering::Acquire)
    }

    fn notify_close(&self) {
        self.is_close_requested.store(true, Ordering::Release);
        self.notify_close.notify_one();
    }

    /// Returns how long the connection has had no request in flight, or zero if it has one.
    #[must_use]
    pub fn idle_for(&self) -> Duration {
        match self.idle_since.load(Ordering::Relaxed) {
            NEVER => Duration::ZERO,
            since => self.epoch.elapsed().saturating_sub(Duration::from_nanos(since)),
        }
    }

    /// Returns whether the last response is complete and the server is not waiting for the client
    /// to read it.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.idle_since.load(Ordering::Relaxed) != NEVER && !self.is_stalled()
    }

    /// Returns why and since when the connection can be evicted, or `None` if closing it would
    /// interrupt a request.
    fn evictability(&self) -> Option<Evictability> {
        let idle_since = self.idle_since.load(Ordering::Relaxed);
        let stalled_since = self.stalled_since.load(Ordering::Relaxed);

        if stalled_since != NEVER {
            let stalled = Evictability { reason: EvictionReason::Stalled, since: stalled_since };
            return self.is_past_grace_period(stalled_since).then_some(stalled);
        }
        if idle_since == NEVER {
            return None;
        }

        let reason = if self.is_past_grace_period(idle_since) {
            EvictionReason::Idle
        } else {
            EvictionReason::RecentlyActive
        };
        Some(Evictability { reason, since: idle_since })
    }

    fn is_past_grace_period(&self, since: u64) -> bool {
        self.epoch.elapsed() >= Duration::from_nanos(since) + GRACE_PERIOD
    }

    /// Counts a sweep against the request in flight, and wakes its task when it becomes slow.
    fn record_sweep(&self) {
        let is_busy = self.idle_since.load(Ordering::Relaxed) == NEVER;
        if !is_busy || self.is_slow() {
            return;
        }

        let sweeps = self.sweeps.fetch_add(1, Ordering::Relaxed) + 1;
        if sweeps == SWEEPS_UNTIL_SLOW
            && let Some(task) = self.task.get()
        {
            task.wake_by_ref();
        }
    }
}

/// A pool of connection slots.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    max: usize,
    epoch: Instant,
    table: Mutex<SlotTable>,
    closed: Notify,
}

#[derive(Debug, Default)]
struct SlotTable {
    /// The connections that hold a slot.
    by_id: HashMap<u64, Arc<ConnectionState>>,
    last_id: u64,
    /// The number of connections that were asked to close and have been removed from `by_id`.
    closing: usize,
    /// The eviction candidates from the last scan, with the next victim last.
    candidates: Vec<EvictionCandidate>,
    scanned_at: Option<Instant>,
    /// Whether the last scan found no candidates, as opposed to candidates that have been used up.
    last_scan_was_empty: bool,
    swept_at: Option<Instant>,
}

impl ConnectionSlots {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            epoch: Instant::now(),
            table: Mutex::default(),
            closed: Notify::new(),
        })
    }

    /// Waits briefly if too many evicted connections have not closed yet. This applies backpressure
    /// to clients that open connections faster than the server closes them.
    pub(crate) async fn wait_for_evictions(&self) {
        while self.lock().closing >= OVERFLOW_MAX {
            if tokio::time::timeout(CLOSE_WAIT, self.closed.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Acquires a free slot, or evicts the connection that has been idle or stalled the longest.
    /// Returns `None` if all connections are busy.
    pub(crate) fn acquire(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let mut table = self.lock();
        let caused_eviction = table.by_id.len() >= self.max;
        if caused_eviction {
            let has_evicted = table.evict();
            if !has_evicted || table.by_id.len() >= self.max + OVERFLOW_MAX {
                return None;
            }
        }

        if table.by_id.len() >= self.max {
            // The pool is still at or over its limit, because some earlier victims became busy
            // before they could close and therefore kept their slots. Evict a second connection to
            // make up for them.
            table.evict();
        }

        table.last_id += 1;
        let id = table.last_id;
        let state = Arc::new(ConnectionState::new(self.epoch));
        table.by_id.insert(id, Arc::clone(&state));
        Some(ConnectionPermit { slots: Arc::clone(self), id, caused_eviction, state })
    }

    /// Wakes the connections whose requests have become slow.
    pub(crate) fn sweep(&self) {
        let mut table = self.lock();
        // Limit the rate of sweeps, because every listener calls this and a delayed timer fires
        // several times in a row.
        if table.swept_at.is_some_and(|at| at.elapsed() < SWEEP_INTERVAL * 3 / 4) {
            return;
        }

        table.swept_at = Some(Instant::now());
        for state in table.by_id.values() {
            state.record_sweep();
        }
    }

    fn lock(&self) -> MutexGuard<'_, SlotTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlotTable {
    /// Asks one connection to close. Returns `false` if none can be evicted.
    fn evict(&mut self) -> bool {
        if self.closing >= OVERFLOW_MAX {
            return false;
        }

        let is_scan_recent = self.scanned_at.is_some_and(|at| at.elapsed() < SCAN_INTERVAL);
        let has_evicted = self.evict_next(is_scan_recent);
        if has_evicted {
            return true;
        }
        // All connections were busy a moment ago, so another scan is not worth its cost.
        if is_scan_recent && self.last_scan_was_empty {
            return false;
        }

        self.scan();
        let is_scan_recent = true;
        self.evict_next(is_scan_recent)
    }

    /// Replaces the candidates with the connections that can be evicted now.
    fn scan(&mut self) {
        self.candidates.clear();
        for (&id, state) in &self.by_id {
            if let Some(evictability) = state.evictability() {
                self.candidates.push(EvictionCandidate { evictability, id });
            }
        }
        self.candidates.sort_unstable_by(|a, b| b.cmp(a));

        self.last_scan_was_empty = self.candidates.is_empty();
        self.scanned_at = Some(Instant::now());
    }

    /// Evicts the next candidate from the last scan that has not been active since.
    fn evict_next(&mut self, is_scan_recent: bool) -> bool {
        while let Some(EvictionCandidate { evictability, id }) = self.pop_candidate(is_scan_recent)
        {
            let current = self.by_id.get(&id).and_then(|state| state.evictability());
            let is_still_inactive =
                current.is_some_and(|current| current.since == evictability.since);
            if is_still_inactive && let Some(state) = self.by_id.remove(&id) {
                self.closing += 1;
                state.notify_close();
                return true;
            }
        }
        false
    }

    /// Takes the next candidate that is still valid. `Idle` candidates stay valid indefinitely,
    /// because no other connection can have been idle for longer. The other candidates are only
    /// used while the scan is recent.
    fn pop_candidate(&mut self, is_scan_recent: bool) -> Option<EvictionCandidate> {
        self.candidates
            .pop_if(|next| is_scan_recent || next.evictability.reason == EvictionReason::Idle)
    }
}

/// A connection's slot, which is released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    slots: Arc<ConnectionSlots>,
    id: u64,
    /// Whether another connection was evicted to admit this one.
    pub(crate) caused_eviction: bool,
    pub(crate) state: Arc<ConnectionState>,
}

impl ConnectionPermit {
    /// Returns whether a connection that was asked to close must do so. If it has become busy since
    /// then, it keeps its slot.
    pub(crate) fn confirm_eviction(&self) -> bool {
        if self.state.evictability().is_some() {
            return true;
        }

        let mut table = self.slots.lock();
        self.state.is_close_requested.store(false, Ordering::Release);
        table.by_id.insert(self.id, Arc::clone(&self.state));
        table.closing -= 1;
        self.slots.closed.notify_one();
        false
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut table = self.slots.lock();
        // An eviction has already moved the connection from `by_id` to the `closing` count.
        let was_evicted = table.by_id.remove(&self.id).is_none();
        if was_evicted {
            table.closing -= 1;
            self.slots.closed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn close_requested(slots: [&ConnectionPermit; 3]) -> [bool; 3] {
        slots.map(|permit| permit.state.is_close_requested())
    }

    #[test]
    fn longest_idle_connection_is_evicted() {
        let slots = ConnectionSlots::new(3);
        let [a, b, c] =
            [slots.acquire().unwrap(), slots.acquire().unwrap(), slots.acquire().unwrap()];
        a.state.mark_busy();
        b.state.mark_busy();
        b.state.mark_idle();
        let fourth = slots.acquire().unwrap();
        assert_eq!(close_requested([&a, &b, &c]), [false, false, true], "c was never active");
        let fifth = slots.acquire().unwrap();
        assert_eq!(close_requested([&a, &b, &c]), [false, true, true]);
        a.state.mark_idle();
        fourth.state.mark_busy();
        fifth.state.mark_busy();
        fifth.state.mark_idle();
        let _sixth = slots.acquire().unwrap();
        assert_eq!(
            close_requested([&a, &fourth, &fifth]),
            [true, false, false],
            "the fifth connection has been idle for less time"
        );
    }

    #[test]
    fn busy_connections_are_not_evicted() {
        let slots = ConnectionSlots::new(2);
        let [a, b] = [slots.acquire().unwrap(), slots.acquire().unwrap()];
        a.state.mark_busy();
        b.state.mark_busy();
        b.state.mark_idle();
        b.state.stalled_since.store(u64::MAX / 2, Ordering::Relaxed);
        assert!(
            slots.acquire().is_none(),
            "a has a request in flight, and b is sending a response"
        );
        drop(a);
        let next = slots.acquire().unwrap();
        assert!(!next.caused_eviction, "the slot of a was free");
        assert!(!b.state.is_close_requested());
    }

    #[test]
    fn stalled_connections_are_evicted_if_none_is_idle() {
        let epoch = Instant::now().checked_sub(2 * GRACE_PERIOD).unwrap();
        let slots = Arc::new(ConnectionSlots {
            max: 3,
            epoch,
            table: Mutex::default(),
            closed: Notify::new(),
        });
        let [a, b, c] =
            [slots.acquire().unwrap(), slots.acquire().unwrap(), slots.acquire().unwrap()];
        for (permit, since) in [(&a, 2), (&b, 1)] {
            permit.state.mark_busy();
            permit.state.stalled_since.store(since, Ordering::Relaxed);
        }
        c.state.idle_since.store(3, Ordering::Relaxed);
        let fourth = slots.acquire().unwrap();
        assert_eq!(close_requested([&a, &b, &c]), [false, false, true], "c was idle");
        fourth.state.mark_busy();
        fourth.state.stalled_since.store(u64::MAX / 2, Ordering::Relaxed);
        let fifth = slots.acquire().unwrap();
        assert_eq!(
            close_requested([&a, &b, &fourth]),
            [false, true, false],
            "b has been stalled the longest, and the fourth connection only briefly"
        );
        fifth.state.mark_busy();
        a.state.clear_stalled();
        assert!(slots.acquire().is_none());
        b.state.clear_stalled();
        assert!(
            !b.confirm_eviction(),
            "b keeps its slot because its client resumed before it closed"
        );
        assert!(!b.state.is_close_requested());
    }

    #[tokio::test]
    async fn pending_evictions_are_limited_and_awaited() {
        let slots = ConnectionSlots::new(1);
        slots.wait_for_evictions().await;
        let mut held: Vec<_> = (0..=OVERFLOW_MAX).map(|_| slots.acquire().unwrap()).collect();
        assert!(slots.acquire().is_none(), "the limit on closing connections is reached");
        let mut waiting = std::pin::pin!(slots.wait_for_evictions());
        assert!(futures_util::poll!(waiting.as_mut()).is_pending());
        held.swap_remove(0);
        waiting.await;
        assert!(slots.acquire().is_some());
    }
}
