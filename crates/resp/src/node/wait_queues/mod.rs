//! The clients of this node that are blocked on keys.
//!
//! A client joins the queues of its keys before its first attempt, so that no wake-up is lost. It
//! then repeats these steps until an attempt ends its command:
//!
//! 1. It calls `begin_attempt` and makes the attempt.
//! 2. It calls `block` if the attempt has found nothing or has failed.
//! 3. It waits in `woken`, and then in `permit_attempt`.

mod signal;
mod table;
mod watcher;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_service::Service;
use kvstore_types::{CollectionKind, Key};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use self::{
    signal::WakeSignal,
    table::{QueueKey, WaitTable, Waiter},
};
use crate::limits::WOKEN_ATTEMPTS_MAX;

pub(crate) use self::signal::WakeTurn;

pub(crate) struct WaitQueues {
    state: Mutex<WaitState>,
    /// Limits the number of concurrent attempts of woken clients.
    attempts: Semaphore,
}

#[derive(Default)]
struct WaitState {
    table: WaitTable,
    /// The number of clients that have made an attempt and are still waiting.
    blocked: usize,
    last_blocked: Option<Instant>,
    /// Whether the task that watches the change feed is running.
    is_watching: bool,
}

/// A client's place in the queues of its keys.
pub(crate) struct QueuedClient<'a> {
    queues: &'a Arc<WaitQueues>,
    id: u64,
    keys: Vec<QueueKey>,
    waiter: Arc<Waiter>,
    /// Whether the client must pass a wake-up on when it leaves. This is set once the client has
    /// been woken, and cleared when an attempt finds its keys empty.
    holds_wake_up: bool,
    is_blocked: bool,
}

impl Default for WaitQueues {
    fn default() -> Self {
        Self { state: Mutex::default(), attempts: Semaphore::new(WOKEN_ATTEMPTS_MAX) }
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
        let waiter = Arc::new(Waiter { signal: WakeSignal::default(), group });
        let id = self.state.lock().table.add(&keys, &waiter);
        QueuedClient { queues: self, id, keys, waiter, holds_wake_up: false, is_blocked: false }
    }

    pub(crate) fn blocked_clients(&self) -> usize {
        self.state.lock().blocked
    }
}

impl<'a> QueuedClient<'a> {
    /// Call this before each attempt. A change during the attempt sets the signal again.
    pub(crate) fn begin_attempt(&mut self) {
        self.holds_wake_up |= self.waiter.signal.take();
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
        let mut state = self.queues.state.lock();
        state.blocked += 1;

        if !state.is_watching {
            state.is_watching = true;
            tokio::spawn(Arc::clone(self.queues).watch(service.clone()));
        }
    }

    /// Waits until a key may have elements for this client, and returns its turn. If a key has
    /// changed since `begin_attempt`, this returns at once without a turn.
    pub(crate) async fn woken(&self) -> Option<WakeTurn> {
        self.waiter.signal.wait().await
    }

    /// Waits until this client may repeat its attempt. It holds the permit during the attempt.
    pub(crate) async fn permit_attempt(&self) -> Option<SemaphorePermit<'a>> {
        self.queues.attempts.acquire().await.ok()
    }
}

impl Drop for QueuedClient<'_> {
    fn drop(&mut self) {
        let mut state = self.queues.state.lock();
        state.table.remove(&self.keys, self.id, &self.waiter);

        // A woken client may leave without taking the element, and no further change may come to
        // wake the next client.
        if self.holds_wake_up || self.waiter.signal.is_set() {
            state.table.wake_successors(&self.keys, &self.waiter);
        }

        if self.is_blocked {
            state.blocked -= 1;
            state.last_blocked = Some(Instant::now());
        }
    }
}
