//! Connection limit with eviction of the least recently used: where all places are taken, a new connection gets the place of the one
//! that was idle longest. One that has not sent a whole head counts as idle. Where none was idle for a moment, it is the one whose client
//! has been waited for longest, in the middle of a request or an answer. One that the server works for keeps its place.
//!
//! It knows neither sockets nor protocols: a connection says in its `Seat` what it does, and closes itself when it is asked to.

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
const SPARE: usize = 128;
/// How long a new connection waits for those that are closing.
const LEAVING_WAIT: Duration = Duration::from_millis(10);
/// A new connection has this long to send its request, and a client to go on with one, before others go first.
const MOMENT: Duration = Duration::from_secs(1);
/// How long a look through all connections counts: it takes too long to have one for each new connection.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two sweeps for slow requests. A sweep stands in for a timer, which each request would have to set.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// A request that so many sweeps have met is slow.
const SWEEPS_OF_SLOW: u8 = 2;

/// The connections that are held at one time, by all listeners that have a clone of it. A new one takes the place of the one that was
/// idle longest; where none is idle, it may only probe.
#[derive(Debug, Clone)]
pub struct ConnectionLimit(pub(crate) Arc<Places>);

impl ConnectionLimit {
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self(Places::new(max))
    }

    /// How many there is room for.
    #[must_use]
    pub fn max(&self) -> usize {
        self.0.max
    }
}

/// What a connection does, which its own task notes, and whether it is to close. Times are nanoseconds since the epoch.
#[derive(Debug)]
pub struct Seat {
    epoch: Instant,
    /// Since when no request is under way, or `NEVER`.
    idle_since: AtomicU64,
    /// Since when the client is waited for, to go on with a body or to read an answer, or `NEVER`.
    stalled_since: AtomicU64,
    /// Whether it is asked to close, which `ask` wakes it for.
    is_asked: AtomicBool,
    pub(crate) ask: Notify,
    /// Sweeps that have met the request under way.
    sweeps: AtomicU8,
    /// The task of the connection, which is woken once its request is slow.
    pub(crate) task: OnceLock<Waker>,
}

const NEVER: u64 = 0;

/// Why a connection can be closed, in the order in which they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Free {
    Idle,
    Stalled,
    /// Idle, but not for long.
    Fresh,
}

impl Seat {
    fn new(epoch: Instant) -> Self {
        let never = || AtomicU64::new(NEVER);
        let (is_asked, ask, sweeps, task) = Default::default();
        let new = Self {
            epoch,
            idle_since: never(),
            stalled_since: never(),
            is_asked,
            ask,
            sweeps,
            task,
        };
        new.ended();
        new
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX).max(NEVER + 1)
    }

    /// A request has come.
    pub(crate) fn began(&self) {
        self.idle_since.store(NEVER, Ordering::Relaxed);
        self.sweeps.store(0, Ordering::Relaxed);
    }

    /// Whether the request under way has waited for a whole `SWEEP_INTERVAL`.
    pub(crate) fn is_slow(&self) -> bool {
        self.sweeps.load(Ordering::Relaxed) >= SWEEPS_OF_SLOW
    }

    /// Its answer is complete, though not all of it may have left.
    pub fn ended(&self) {
        self.idle_since.store(self.now(), Ordering::Relaxed);
    }

    /// Nothing can be done until the client sends more of a body, or reads more of an answer.
    pub fn waits_for_client(&self) {
        if !self.is_stalled() {
            self.stalled_since.store(self.now(), Ordering::Relaxed);
        }
    }

    /// The client has gone on, or is not waited for any more.
    pub fn goes_on(&self) {
        if self.is_stalled() {
            self.stalled_since.store(NEVER, Ordering::Relaxed);
            if self.idle_since.load(Ordering::Relaxed) != NEVER {
                self.ended();
            }
        }
    }

    /// Whether the client is waited for.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_since.load(Ordering::Relaxed) != NEVER
    }

    pub(crate) fn is_asked(&self) -> bool {
        self.is_asked.load(Ordering::Acquire)
    }

    fn ask(&self) {
        self.is_asked.store(true, Ordering::Release);
        self.ask.notify_one();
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
    fn free(&self) -> Option<(Free, u64)> {
        let (idle, stalled) =
            (self.idle_since.load(Ordering::Relaxed), self.stalled_since.load(Ordering::Relaxed));
        let is_long = |since| self.epoch.elapsed() >= Duration::from_nanos(since) + MOMENT;
        match (idle, stalled) {
            (NEVER, NEVER) => None,
            (idle, NEVER) => Some((if is_long(idle) { Free::Idle } else { Free::Fresh }, idle)),
            (_, stalled) => is_long(stalled).then_some((Free::Stalled, stalled)),
        }
    }
}

/// The places for connections of one kind.
#[derive(Debug)]
pub(crate) struct Places {
    max: usize,
    epoch: Instant,
    taken: Mutex<Taken>,
    left: Notify,
}

#[derive(Debug, Default)]
struct Taken {
    by_id: HashMap<u64, Arc<Seat>>,
    last_id: u64,
    /// Asked to close, and not counted in `by_id` any more.
    leaving: usize,
    /// Connections that could be closed at the last look; the one that is to go next comes last.
    free: Vec<(Free, u64, u64)>,
    looked_at: Option<Instant>,
    found_none: bool,
    swept_at: Option<Instant>,
}

impl Places {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, epoch: Instant::now(), taken: Mutex::default(), left: Notify::new() })
    }

    /// Lets connections close that were asked to, where they are many: backpressure on whoever opens them faster.
    pub(crate) async fn settle(&self) {
        while self.lock().leaving >= SPARE {
            if tokio::time::timeout(LEAVING_WAIT, self.left.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Takes a free place, or that of the connection that was idle or stalled longest. `None` where the server works for each.
    pub(crate) fn take(self: &Arc<Self>) -> Option<Place> {
        let mut taken = self.lock();
        let evicts = taken.by_id.len() >= self.max;
        if evicts && (!taken.evict() || taken.by_id.len() >= self.max + SPARE) {
            return None;
        }
        if taken.by_id.len() >= self.max {
            // Some have kept their places.
            taken.evict();
        }
        taken.last_id += 1;
        let id = taken.last_id;
        let seat = Arc::new(Seat::new(self.epoch));
        taken.by_id.insert(id, Arc::clone(&seat));
        Some(Place { places: Arc::clone(self), id, evicts, seat })
    }

    /// Wakes the connections whose requests have become slow.
    pub(crate) fn sweep(&self) {
        let mut taken = self.lock();
        // Each listener calls this, and a timer that was held up fires several times.
        if taken.swept_at.is_some_and(|at| at.elapsed() < SWEEP_INTERVAL * 3 / 4) {
            return;
        }
        taken.swept_at = Some(Instant::now());
        for seat in taken
            .by_id
            .values()
            .filter(|seat| seat.idle_since.load(Ordering::Relaxed) == NEVER && !seat.is_slow())
        {
            if seat.sweeps.fetch_add(1, Ordering::Relaxed) + 1 == SWEEPS_OF_SLOW {
                seat.task.get().into_iter().for_each(Waker::wake_by_ref);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Taken {
    /// Asks a connection to close. `false` where the server works for each.
    fn evict(&mut self) -> bool {
        if self.leaving >= SPARE {
            return false;
        }
        let is_recent = self.looked_at.is_some_and(|at| at.elapsed() < LOOK_INTERVAL);
        if self.evict_next(is_recent) {
            return true;
        }
        if is_recent && self.found_none {
            return false;
        }
        self.free.clear();
        self.free.extend(
            self.by_id
                .iter()
                .filter_map(|(id, seat)| seat.free().map(|(why, since)| (why, since, *id))),
        );
        self.free.sort_unstable_by(|a, b| b.cmp(a));
        self.found_none = self.free.is_empty();
        self.looked_at = Some(Instant::now());
        self.evict_next(true)
    }

    /// Asks the next one of the last look that has done nothing since. Nobody can be idle longer than those that were so then for long;
    /// the order of others counts only for a moment.
    fn evict_next(&mut self, is_recent: bool) -> bool {
        while let Some((_, since, id)) =
            self.free.pop_if(|(why, ..)| is_recent || *why == Free::Idle)
        {
            if self
                .by_id
                .get(&id)
                .and_then(|seat| seat.free())
                .is_some_and(|(_, still)| still == since)
                && let Some(seat) = self.by_id.remove(&id)
            {
                self.leaving += 1;
                seat.ask();
                return true;
            }
        }
        false
    }
}

/// A connection's place; free again when it is dropped.
#[derive(Debug)]
pub struct Place {
    places: Arc<Places>,
    id: u64,
    /// Whether another connection had to go for this one.
    pub(crate) evicts: bool,
    pub(crate) seat: Arc<Seat>,
}

impl Place {
    /// Whether a connection that is asked to close does. It keeps its place where a request has come meanwhile.
    pub(crate) fn gives_way(&self) -> bool {
        if self.seat.free().is_some() {
            return true;
        }
        let mut taken = self.places.lock();
        self.seat.is_asked.store(false, Ordering::Release);
        taken.by_id.insert(self.id, Arc::clone(&self.seat));
        taken.leaving -= 1;
        self.places.left.notify_one();
        false
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.lock();
        if taken.by_id.remove(&self.id).is_none() {
            taken.leaving -= 1;
            self.places.left.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_asked_to_leave(places: [&Place; 3]) -> [bool; 3] {
        places.map(|place| place.seat.is_asked())
    }

    #[test]
    fn the_connection_that_was_idle_longest_loses_its_place() {
        let places = Places::new(3);
        let [a, b, c] = [places.take().unwrap(), places.take().unwrap(), places.take().unwrap()];
        a.seat.began();
        b.seat.began();
        b.seat.ended();
        let fourth = places.take().unwrap();
        assert_eq!(is_asked_to_leave([&a, &b, &c]), [false, false, true], "c never did anything");
        let fifth = places.take().unwrap();
        assert_eq!(is_asked_to_leave([&a, &b, &c]), [false, true, true]);
        a.seat.ended();
        fourth.seat.began();
        fifth.seat.began();
        fifth.seat.ended();
        let _sixth = places.take().unwrap();
        assert_eq!(
            is_asked_to_leave([&a, &fourth, &fifth]),
            [true, false, false],
            "the fifth was idle for less time"
        );
    }

    #[test]
    fn connections_at_work_keep_their_places() {
        let places = Places::new(2);
        let [a, b] = [places.take().unwrap(), places.take().unwrap()];
        a.seat.began();
        b.seat.began();
        b.seat.ended();
        b.seat.stalled_since.store(u64::MAX / 2, Ordering::Relaxed);
        assert!(places.take().is_none(), "a has a request under way, b an answer");
        drop(a);
        let next = places.take().unwrap();
        assert!(!next.evicts, "the place of a was free");
        assert!(!b.seat.is_asked());
    }

    #[test]
    fn stalled_clients_lose_their_places_where_none_is_idle() {
        let epoch = Instant::now().checked_sub(2 * MOMENT).unwrap();
        let places =
            Arc::new(Places { max: 3, epoch, taken: Mutex::default(), left: Notify::new() });
        let [a, b, c] = [places.take().unwrap(), places.take().unwrap(), places.take().unwrap()];
        for (place, since) in [(&a, 2), (&b, 1)] {
            place.seat.began();
            place.seat.stalled_since.store(since, Ordering::Relaxed);
        }
        c.seat.idle_since.store(3, Ordering::Relaxed);
        let fourth = places.take().unwrap();
        assert_eq!(is_asked_to_leave([&a, &b, &c]), [false, false, true], "c was idle");
        fourth.seat.began();
        fourth.seat.stalled_since.store(u64::MAX / 2, Ordering::Relaxed);
        let fifth = places.take().unwrap();
        assert_eq!(
            is_asked_to_leave([&a, &b, &fourth]),
            [false, true, false],
            "b was waited for longest, the fourth for a moment"
        );
        fifth.seat.began();
        a.seat.goes_on();
        assert!(places.take().is_none());
        b.seat.goes_on();
        assert!(!b.gives_way(), "its client went on before it closed, and it keeps its place");
        assert!(!b.seat.is_asked());
    }

    #[tokio::test]
    async fn connections_that_do_not_leave_are_counted_and_waited_for() {
        let places = Places::new(1);
        places.settle().await;
        let mut held: Vec<_> = (0..=SPARE).map(|_| places.take().unwrap()).collect();
        assert!(places.take().is_none(), "as many as may have been asked to leave");
        let mut settling = std::pin::pin!(places.settle());
        assert!(futures_util::poll!(settling.as_mut()).is_pending());
        held.swap_remove(0);
        settling.await;
        assert!(places.take().is_some());
    }
}
