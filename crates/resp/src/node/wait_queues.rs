//! The clients of this node that are blocked on keys, and the task that wakes them.
//!
//! A client joins the queue of each key before its first attempt, so no wake-up is lost. One task
//! watches the change feed, which reports the writes of all nodes and both protocols. For each
//! change, it wakes as many of the oldest clients as the collection has elements, so that they
//! share one group commit. A client that leaves after it was woken passes the wake-up on.
//!
//! A client makes these calls, and repeats steps 2 to 5 until an attempt ends its command:
//!
//! 1. `join` adds the client to the queues.
//! 2. `begin_attempt` clears the client's *signal*, the flag that a change of a key sets.
//! 3. `block` records that the attempt has found nothing or has failed.
//! 4. `woken` waits for the signal and returns a *turn*. The runtime does not run woken tasks in
//!    order, so each client waits until the one before it has started its attempt and dropped its
//!    turn. After a failed attempt, the client sleeps for a fixed time instead.
//! 5. `permit_attempt` waits for a *permit*, which limits the number of concurrent attempts.
//!
//! Passing a wake-up on is necessary because the client that leaves may not have taken the element,
//! and no further change may come to wake the next client.
//!
//! Reading a stream removes no entries, so streams have their own rules. All plain readers of a
//! stream are woken together. A *consumer* reads as a member of a consumer group and competes with
//! the other members, so only the oldest `WOKEN_CONSUMERS_MAX` consumers of each group are woken.

use std::{
    cell::Cell,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_service::Service;
use kvstore_types::{ChangeEvent, CollectionKind, Key};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::limits::{
    BLOCKED_RETRY_INTERVAL, WATCH_LINGER, WOKEN_ATTEMPTS_MAX, WOKEN_CONSUMERS_MAX,
};

/// How long one read of the change feed waits for changes.
const FEED_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct WaitQueues {
    table: Mutex<WaitTable>,
    attempts: Semaphore,
}

#[derive(Default)]
struct WaitTable {
    /// The clients that wait for each key to hold a kind of collection, in order of arrival.
    queues: HashMap<(Key, CollectionKind), BTreeMap<u64, Arc<WakeSignal>>>,
    last_id: u64,
    /// The number of queued clients that read as members of a consumer group.
    consumers: usize,
    /// The number of clients that have found nothing and are still waiting.
    blocked: usize,
    last_blocked: Option<Instant>,
    is_watching: bool,
    /// Completes when the turn of the last woken client ends.
    last_turn: Cell<Option<oneshot::Receiver<()>>>,
}

#[derive(Default)]
struct WakeSignal {
    is_set: AtomicBool,
    /// The consumer group whose entries the client competes for.
    group: Option<Bytes>,
    /// Present while the client waits to be woken.
    sleeper: Mutex<Option<oneshot::Sender<WakeTurn>>>,
}

/// A woken client's place in line. Dropping it lets the next client start its attempt.
pub(crate) struct WakeTurn {
    previous: Option<oneshot::Receiver<()>>,
    _end: oneshot::Sender<()>,
}

/// A client's place in the queues of its keys.
pub(crate) struct QueuedClient<'a> {
    queues: &'a Arc<WaitQueues>,
    id: u64,
    keys: Vec<(Key, CollectionKind)>,
    signal: Arc<WakeSignal>,
    /// Whether the client must pass a wake-up on when it leaves. This is set once the client has
    /// been woken, and cleared when an attempt finds its keys empty.
    holds_wake_up: bool,
    is_blocked: bool,
}

impl Default for WaitQueues {
    fn default() -> Self {
        Self { table: Mutex::default(), attempts: Semaphore::new(WOKEN_ATTEMPTS_MAX) }
    }
}

impl WaitQueues {
    pub(crate) fn join(
        self: &Arc<Self>,
        keys: impl Iterator<Item = Key>,
        kind: CollectionKind,
        group: Option<Bytes>,
    ) -> QueuedClient<'_> {
        let keys: Vec<_> = keys.map(|key| (key, kind)).collect();
        let signal = Arc::new(WakeSignal { group, ..WakeSignal::default() });

        let mut table = self.table.lock();
        if signal.group.is_some() {
            table.consumers += 1;
        }
        table.last_id += 1;
        let id = table.last_id;

        for key in &keys {
            table.queues.entry(key.clone()).or_default().insert(id, Arc::clone(&signal));
        }
        QueuedClient { queues: self, id, keys, signal, holds_wake_up: false, is_blocked: false }
    }

    pub(crate) fn blocked_clients(&self) -> usize {
        self.table.lock().blocked
    }

    /// Watches the change feed while clients are blocked. After a gap in the feed, this wakes the
    /// oldest client of every key. If the store has no feed, it wakes those clients periodically.
    async fn watch(self: Arc<Self>, service: Service) {
        let mut watcher = None;
        while self.table.lock().keep_watching(service.stopping().is_cancelled()) {
            let Some(open_watcher) = &mut watcher else {
                watcher = service.watch_headers().await.ok();
                // Any key may have changed while the feed was not being watched.
                self.table.lock().wake_oldest_of_all();
                if watcher.is_none() {
                    tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                }
                continue;
            };

            let page = open_watcher.next(FEED_WAIT).await.ok().flatten();
            match page {
                Some(page) => self.wake_for(&service, page.events).await,
                None => {
                    watcher = None;
                    tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn wake_for(&self, service: &Service, events: Vec<ChangeEvent>) {
        self.table.lock().wake_consumers_of_changed(&events);

        let collections = events.into_iter().filter_map(|event| {
            let ChangeEvent::Put(entry) = event else { return None };
            Some((entry.key, CollectionKind::of(entry.media_type.as_ref())?))
        });
        let collections: foldhash::HashSet<_> = collections.collect();

        for queue in &collections {
            let (key, kind) = queue;
            // Wake the oldest client at once. If other clients wait too, read the length and wake
            // that many. The second call counts the oldest client again if it is still queued. A
            // stream needs no second call, because the first one wakes all its plain readers.
            let waiting = self.table.lock().wake(queue, 1);
            if waiting > 1 && *kind != CollectionKind::Stream {
                let length = service.collection_length(key).await.unwrap_or(0);
                self.table.lock().wake(queue, usize::try_from(length).unwrap_or(usize::MAX));
            }
        }
        tokio::task::consume_budget().await;
    }
}

impl WaitTable {
    /// Wakes the `count` oldest clients of a key, or all readers of a stream that are not in a
    /// consumer group. Returns the length of the queue.
    fn wake(&self, key: &(Key, CollectionKind), count: usize) -> usize {
        let Some(queue) = self.queues.get(key) else { return 0 };
        let count = if key.1 == CollectionKind::Stream { usize::MAX } else { count };

        let without_group = queue.values().filter(|signal| signal.group.is_none());
        for signal in without_group.take(count) {
            self.signal(signal);
        }
        queue.len()
    }

    /// Wakes consumers after any change of their key, because a consumer must also learn that its
    /// stream has been deleted or overwritten.
    fn wake_consumers_of_changed(&self, events: &[ChangeEvent]) {
        if self.consumers == 0 {
            return;
        }

        let keys: foldhash::HashSet<_> = events.iter().map(ChangeEvent::key).collect();
        for key in keys {
            self.wake_consumers(&(key.clone(), CollectionKind::Stream));
        }
    }

    /// Wakes the oldest few clients of each consumer group.
    fn wake_consumers(&self, key: &(Key, CollectionKind)) {
        let mut seen: HashMap<&Bytes, usize> = HashMap::default();
        for signal in self.queues.get(key).into_iter().flat_map(BTreeMap::values) {
            let Some(group) = &signal.group else { continue };
            let position = seen.entry(group).or_default();
            if *position < WOKEN_CONSUMERS_MAX {
                self.signal(signal);
            }
            *position += 1;
        }
    }

    /// Sets a client's signal. If the client is asleep in `woken`, also sends it the next turn.
    ///
    /// The turns form a chain of channels. Each turn holds the sender of a new channel and the
    /// receiver of the previous turn's channel. Dropping a turn closes its channel, which ends the
    /// wait of the next client.
    fn signal(&self, signal: &WakeSignal) {
        signal.is_set.store(true, Ordering::SeqCst);
        if let Some(sleeper) = signal.sleeper.lock().take() {
            let (end, ended) = oneshot::channel();
            let previous = self.last_turn.replace(Some(ended));
            let _ = sleeper.send(WakeTurn { previous, _end: end });
        }
    }

    fn wake_oldest_of_all(&self) {
        for key in self.queues.keys() {
            self.wake(key, 1);
            self.wake_consumers(key);
        }
    }

    /// Decides and records whether the task that watches the change feed continues.
    fn keep_watching(&mut self, is_stopping: bool) -> bool {
        let was_needed = self.last_blocked.is_some_and(|at| at.elapsed() < WATCH_LINGER);
        self.is_watching = !is_stopping && (self.blocked > 0 || was_needed);
        self.is_watching
    }
}

impl<'a> QueuedClient<'a> {
    /// Call this before each attempt. A change during the attempt sets the signal again.
    pub(crate) fn begin_attempt(&mut self) {
        self.holds_wake_up |= self.signal.is_set.swap(false, Ordering::SeqCst);
    }

    /// Records that the client keeps waiting. `found_nothing` is false if its attempt failed.
    pub(crate) fn block(&mut self, service: &Service, found_nothing: bool) {
        if found_nothing {
            self.holds_wake_up = false;
        }
        if self.is_blocked {
            return;
        }

        self.is_blocked = true;
        let mut table = self.queues.table.lock();
        table.blocked += 1;

        if !table.is_watching {
            table.is_watching = true;
            tokio::spawn(Arc::clone(self.queues).watch(service.clone()));
        }
    }

    /// Waits until this client may repeat its attempt. It holds the permit during the attempt.
    pub(crate) async fn permit_attempt(&self) -> Option<SemaphorePermit<'a>> {
        self.queues.attempts.acquire().await.ok()
    }

    /// Waits until a key may have elements for this client. Returns `None` without waiting if the
    /// signal has been set since `begin_attempt`. The client then tries again without a turn.
    pub(crate) async fn woken(&self) -> Option<WakeTurn> {
        let (sleeper, wake_up) = oneshot::channel();
        *self.signal.sleeper.lock() = Some(sleeper);
        if self.signal.is_set.load(Ordering::SeqCst) {
            return None;
        }

        let mut turn = wake_up.await.ok()?;
        if let Some(previous) = turn.previous.take() {
            let _ = previous.await;
        }
        Some(turn)
    }
}

impl Drop for QueuedClient<'_> {
    fn drop(&mut self) {
        let mut table = self.queues.table.lock();
        let passes_on = self.holds_wake_up || self.signal.is_set.load(Ordering::SeqCst);

        for key in &self.keys {
            let Some(queue) = table.queues.get_mut(key) else { continue };
            queue.remove(&self.id);
            if queue.is_empty() {
                table.queues.remove(key);
                continue;
            }
            if !passes_on {
                continue;
            }

            // Stream readers without a group are all woken together, so they pass nothing on.
            let (_, kind) = key;
            if self.signal.group.is_some() {
                table.wake_consumers(key);
            } else if *kind != CollectionKind::Stream {
                table.wake(key, 1);
            }
        }

        if self.signal.group.is_some() {
            table.consumers -= 1;
        }
        if self.is_blocked {
            table.blocked -= 1;
            table.last_blocked = Some(Instant::now());
        }
    }
}
