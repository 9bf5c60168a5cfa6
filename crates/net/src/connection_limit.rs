//! Connection limit with eviction of the least recently used: where all places are taken, a new
//! connection gets the place of the one that was idle longest. One that has not sent a whole head
//! counts as idle. Where none was idle for a moment, it is the one whose client has been waited for
//! longest, in the middle of a request or an answer. One that the server works for keeps its place.
//!
//! It knows neither sockets nor protocols: a connection says in its `ConnectionState` what it does,
//! and closes itself when it is asked to.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
    task::Waker,
    time::{Duration, Instant},
};

use tokio::sync::Notify;

/// Connections that were asked to close and have not done so yet, at most; and as many may have kept their places, since a request had
/// come meanwhile. Both are beyond the limit.
const OVERFLOW_MAX: usize = 128;
/// How long a new connection waits for those that are closing.
const CLOSE_WAIT: Duration = Duration::from_millis(10);
/// A new connection has this long to send its request, and a client to go on with one, before others go first.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long a look through all connections counts: it takes too long to have one for each new connection.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two sweeps for slow requests. A sweep stands in for a timer, which each request would have to set.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// A request that so many sweeps have met is slow.
const SWEEPS_UNTIL_SLOW: u8 = 2;

/// The connections that are held at one time, by all listeners that have a clone of it. A new one takes the place of the one that was
/// idle longest; where none is idle, it may only probe.
#[derive(Debug, Clone)]
pub struct ConnectionLimit(pub(crate) Arc<ConnectionSlots>);

impl ConnectionLimit {
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self(ConnectionSlots::new(max))
    }

    /// How many there is room for.
    #[must_use]
    pub fn max(&self) -> usize {
        self.0.max
    }
}

/// What a connection does, which its own task notes, and whether it is to close. Times are nanoseconds since the epoch.
#[derive(Debug)]
pub struct ConnectionState {
    epoch: Instant,
    /// Since when no request is under way, or `NEVER`.
    idle_since: AtomicU64,
    /// Since when the client is waited for, to go on with a body or to read an answer, or `NEVER`.
    stalled_since: AtomicU64,
    /// Whether it is asked to close, which `ask` wakes it for.
    is_close_requested: AtomicBool,
    pub(crate) notify_close: Notify,
    /// Sweeps that have met the request under way.
    sweeps: AtomicU8,
    /// The task of the connection, which is woken once its request is slow.
    pub(crate) task: OnceLock<Waker>,
}

const NEVER: u64 = 0;

/// Why a connection can be closed, in the order in which they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionReason {
    Idle,
    Stalled,
    /// Idle, but not for long.
    RecentlyActive,
}

impl ConnectionState {
    fn new(epoch: Instant) -> Self {
        let never = || AtomicU64::new(NEVER);
        let (is_close_requested, notify_close, sweeps, task) = Default::default();
        let new = Self {
            epoch,
            idle_since: never(),
            stalled_since: never(),
            is_close_requested,
            notify_close,
            sweeps,
            task,
        };
        new.mark_idle();
        new
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX).max(NEVER + 1)
    }

    /// A request has come.
    pub(crate) fn mark_busy(&self) {
        self.idle_since.store(NEVER, Ordering::Relaxed);
        self.sweeps.store(0, Ordering::Relaxed);
    }

    /// Whether the request under way has waited for a whole `SWEEP_INTERVAL`.
    pub(crate) fn is_slow(&self) -> bool {
        self.sweeps.load(Ordering::Relaxed) >= SWEEPS_UNTIL_SLOW
    }

    /// Its answer is complete, though not all of it may have left.
    pub fn mark_idle(&self) {
        self.idle_since.store(self.now(), Ordering::Relaxed);
    }

    /// Nothing can be done until the client sends more of a body, or reads more of an answer.
    pub fn mark_stalled(&self) {
        if !self.is_stalled() {
            self.stalled_since.store(self.now(), Ordering::Relaxed);
        }
    }

    /// The client has gone on, or is not waited for any more.
    pub fn clear_stalled(&self) {
        if self.is_stalled() {
            self.stalled_since.store(NEVER, Ordering::Relaxed);
            if self.idle_since.load(Ordering::Relaxed) != NEVER {
                self.mark_idle();
            }
        }
    }

    /// Whether the client is waited for.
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

    /// For how long no request has been under way; zero where one is.
    #[must_use]
    pub fn idle_for(&self) -> Duration {
        match self.idle_since.load(Ordering::Relaxed) {
            NEVER => Duration::ZERO,
            since => self.epoch.elapsed().saturating_sub(Duration::from_nanos(since)),
        }
    }

    /// Whether the last answer is complete, and the client has taken all that was sent.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.idle_since.load(Ordering::Relaxed) != NEVER && !self.is_stalled()
    }

    /// Why the connection can be closed without undoing what the server does, and since when.
    fn evictable_since(&self) -> Option<(EvictionReason, u64)> {
        let (idle, stalled) =
            (self.idle_since.load(Ordering::Relaxed), self.stalled_since.load(Ordering::Relaxed));
        let is_long = |since| self.epoch.elapsed() >= Duration::from_nanos(since) + GRACE_PERIOD;
        match (idle, stalled) {
            (NEVER, NEVER) => None,
            (idle, NEVER) => Some((
                if is_long(idle) { EvictionReason::Idle } else { EvictionReason::RecentlyActive },
                idle,
            )),
            (_, stalled) => is_long(stalled).then_some((EvictionReason::Stalled, stalled)),
        }
    }
}

/// The places for connections of one kind.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    max: usize,
    epoch: Instant,
    table: Mutex<SlotTable>,
    closed: Notify,
}

#[derive(Debug, Default)]
struct SlotTable {
    by_id: HashMap<u64, Arc<ConnectionState>>,
    last_id: u64,
    /// Asked to close, and not counted in `by_id` any more.
    closing: usize,
    /// Connections that could be closed at the last look; the one that is to go next comes last.
    candidates: Vec<(EvictionReason, u64, u64)>,
    scanned_at: Option<Instant>,
    found_none: bool,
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

    /// Lets connections close that were asked to, where they are many: backpressure on whoever opens them faster.
    pub(crate) async fn wait_for_evictions(&self) {
        while self.lock().closing >= OVERFLOW_MAX {
            if tokio::time::timeout(CLOSE_WAIT, self.closed.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Takes a free place, or that of the connection that was idle or stalled longest. `None` where the server works for each.
    pub(crate) fn acquire(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let mut table = self.lock();
        let caused_eviction = table.by_id.len() >= self.max;
        if caused_eviction && (!table.evict() || table.by_id.len() >= self.max + OVERFLOW_MAX) {
            return None;
        }
        if table.by_id.len() >= self.max {
            // Some have kept their places.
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
        // Each listener calls this, and a timer that was held up fires several times.
        if table.swept_at.is_some_and(|at| at.elapsed() < SWEEP_INTERVAL * 3 / 4) {
            return;
        }
        table.swept_at = Some(Instant::now());
        for state in table
            .by_id
            .values()
            .filter(|state| state.idle_since.load(Ordering::Relaxed) == NEVER && !state.is_slow())
        {
            if state.sweeps.fetch_add(1, Ordering::Relaxed) + 1 == SWEEPS_UNTIL_SLOW {
                state.task.get().into_iter().for_each(Waker::wake_by_ref);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, SlotTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlotTable {
    /// Asks a connection to close. `false` where the server works for each.
    fn evict(&mut self) -> bool {
        if self.closing >= OVERFLOW_MAX {
            return false;
        }
        let is_recent = self.scanned_at.is_some_and(|at| at.elapsed() < SCAN_INTERVAL);
        if self.evict_next(is_recent) {
            return true;
        }
        if is_recent && self.found_none {
            return false;
        }
        self.candidates.clear();
        self.candidates.extend(self.by_id.iter().filter_map(|(id, state)| {
            state.evictable_since().map(|(reason, since)| (reason, since, *id))
        }));
        self.candidates.sort_unstable_by(|a, b| b.cmp(a));
        self.found_none = self.candidates.is_empty();
        self.scanned_at = Some(Instant::now());
        self.evict_next(true)
    }

    /// Asks the next one of the last look that has done nothing since. Nobody can be idle longer than those that were so then for long;
    /// the order of others counts only for a moment.
    fn evict_next(&mut self, is_recent: bool) -> bool {
        while let Some((_, since, id)) =
            self.candidates.pop_if(|(reason, ..)| is_recent || *reason == EvictionReason::Idle)
        {
            if self
                .by_id
                .get(&id)
                .and_then(|state| state.evictable_since())
                .is_some_and(|(_, current_since)| current_since == since)
                && let Some(state) = self.by_id.remove(&id)
            {
                self.closing += 1;
                state.notify_close();
                return true;
            }
        }
        false
    }
}

/// A connection's place; free again when it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    slots: Arc<ConnectionSlots>,
    id: u64,
    /// Whether another connection had to go for this one.
    pub(crate) caused_eviction: bool,
    pub(crate) state: Arc<ConnectionState>,
}

impl ConnectionPermit {
    /// Whether a connection that is asked to close does. It keeps its place where a request has come meanwhile.
    pub(crate) fn confirm_eviction(&self) -> bool {
        if self.state.evictable_since().is_some() {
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
        if table.by_id.remove(&self.id).is_none() {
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
        assert_eq!(close_requested([&a, &b, &c]), [false, false, true], "c never did anything");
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
            "the fifth was idle for less time"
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
        assert!(slots.acquire().is_none(), "a has a request under way, b an answer");
        drop(a);
        let next = slots.acquire().unwrap();
        assert!(!next.caused_eviction, "the place of a was free");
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
            "b was waited for longest, the fourth for a moment"
        );
        fifth.state.mark_busy();
        a.state.clear_stalled();
        assert!(slots.acquire().is_none());
        b.state.clear_stalled();
        assert!(
            !b.confirm_eviction(),
            "its client went on before it closed, and it keeps its place"
        );
        assert!(!b.state.is_close_requested());
    }

    #[tokio::test]
    async fn pending_evictions_are_limited_and_awaited() {
        let slots = ConnectionSlots::new(1);
        slots.wait_for_evictions().await;
        let mut held: Vec<_> = (0..=OVERFLOW_MAX).map(|_| slots.acquire().unwrap()).collect();
        assert!(slots.acquire().is_none(), "as many as may have been asked to leave");
        let mut waiting = std::pin::pin!(slots.wait_for_evictions());
        assert!(futures_util::poll!(waiting.as_mut()).is_pending());
        held.swap_remove(0);
        waiting.await;
        assert!(slots.acquire().is_some());
    }
}
