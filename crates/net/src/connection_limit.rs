//! Limits the number of open connections. Each connection holds a *slot*. If all slots are in use, a
//! new connection evicts an inactive one, which `EvictionQueue` chooses.
//!
//! This module does not access sockets, so an eviction has two steps:
//!
//! 1. `SlotTable::evict` frees the victim's slot and asks the victim to close. The new connection is
//!    admitted at once.
//! 2. The victim's task calls `confirm_eviction` and closes the connection. If a request has arrived
//!    in the meantime, the victim gets a slot again instead, even if that exceeds the limit.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use crate::{
    connection_state::ConnectionState,
    eviction_queue::{ConnectionsById, EvictionQueue},
};

/// The maximum number of evicted connections that have not closed yet.
const CLOSING_MAX: usize = 128;
/// The maximum number of slots beyond the limit, which are held by victims that became busy again.
const OVERFLOW_MAX: usize = 128;
/// How long a new connection waits for evicted connections to close.
const CLOSE_WAIT: Duration = Duration::from_millis(10);
/// The interval between sweeps, which scan all connections for slow requests. Sweeps avoid the cost
/// of setting a timer for every request.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(200);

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

/// A pool of connection slots.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    max: usize,
    epoch: Instant,
    table: Mutex<SlotTable>,
    /// Notified whenever the `closing` count decreases.
    closed: Notify,
}

#[derive(Debug, Default)]
struct SlotTable {
    /// The connections that hold a slot.
    by_id: ConnectionsById,
    last_id: u64,
    /// The number of connections that were asked to close and have been removed from `by_id`.
    closing: usize,
    eviction_queue: EvictionQueue,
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
        while self.lock().closing >= CLOSING_MAX {
            if tokio::time::timeout(CLOSE_WAIT, self.closed.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Acquires a free slot, or evicts the connection that has been idle or stalled the longest.
    /// Returns `None` if all connections are busy.
    pub(crate) fn acquire(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let mut table = self.lock();
        let is_full = table.by_id.len() >= self.max;
        if is_full {
            let has_evicted = table.evict();
            if !has_evicted {
                return None;
            }
        }

        // The pool can still be full, because earlier victims may have got their slots back.
        if table.by_id.len() >= self.max {
            if table.by_id.len() >= self.max + OVERFLOW_MAX {
                return None;
            }
            // Evict a second connection, so that the pool gradually shrinks to its limit.
            table.evict();
        }

        table.last_id += 1;
        let id = table.last_id;
        let state = Arc::new(ConnectionState::new(self.epoch));
        table.by_id.insert(id, Arc::clone(&state));
        Some(ConnectionPermit { slots: Arc::clone(self), id, caused_eviction: is_full, state })
    }

    /// Wakes the connections whose requests have become slow, so that they start to watch for a
    /// client that has disconnected.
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
        if self.closing >= CLOSING_MAX {
            return false;
        }

        let Some(victim_id) = self.eviction_queue.next_victim(&self.by_id) else { return false };
        let Some(victim) = self.by_id.remove(&victim_id) else { return false };
        self.closing += 1;
        victim.request_close();
        true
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
        let is_still_evictable = self.state.evictability().is_some();
        if is_still_evictable {
            return true;
        }

        let mut table = self.slots.lock();
        self.state.cancel_close_request();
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
    use crate::connection_state::GRACE_PERIOD;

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
        b.state.stalled_since.set(u64::MAX / 2);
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
            permit.state.stalled_since.set(since);
        }
        c.state.idle_since.set(3);
        let fourth = slots.acquire().unwrap();
        assert_eq!(close_requested([&a, &b, &c]), [false, false, true], "c was idle");
        fourth.state.mark_busy();
        fourth.state.stalled_since.set(u64::MAX / 2);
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
        let mut held: Vec<_> = (0..=CLOSING_MAX).map(|_| slots.acquire().unwrap()).collect();
        assert!(slots.acquire().is_none(), "the limit on closing connections is reached");
        let mut waiting = std::pin::pin!(slots.wait_for_evictions());
        assert!(futures_util::poll!(waiting.as_mut()).is_pending());
        held.swap_remove(0);
        waiting.await;
        assert!(slots.acquire().is_some());
    }
}
