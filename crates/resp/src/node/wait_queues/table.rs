//! The queues of blocked clients, and the rules for which of them a change wakes.
//!
//! Popping from a list or a sorted set removes the element, so only the oldest clients are woken.
//! Reading a stream removes nothing, so all of its plain readers are woken. The consumers of a
//! group compete with each other, so only the oldest consumers of each group are woken.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_types::{ChangeEvent, CollectionKind, Key};

use super::signal::{TurnLine, WakeSignal};
use crate::limits::WOKEN_CONSUMERS_MAX;

/// A key, and the kind of collection that clients wait for it to hold.
pub(super) type QueueKey = (Key, CollectionKind);

pub(super) struct Waiter {
    pub(super) signal: WakeSignal,
    /// The group of a consumer.
    pub(super) group: Option<Bytes>,
}

#[derive(Default)]
pub(super) struct WaitTable {
    /// The waiters of each key by their IDs, which are in order of arrival.
    queues: HashMap<QueueKey, BTreeMap<u64, Arc<Waiter>>>,
    last_id: u64,
    /// The number of waiters that are consumers.
    consumers: usize,
    /// Makes the woken clients start their attempts in the order in which they were woken.
    turns: TurnLine,
}

impl WaitTable {
    /// Adds a waiter to the queue of each key, and returns its ID.
    pub(super) fn add(&mut self, keys: &[QueueKey], waiter: &Arc<Waiter>) -> u64 {
        if waiter.group.is_some() {
            self.consumers += 1;
        }
        self.last_id += 1;

        for key in keys {
            self.queues.entry(key.clone()).or_default().insert(self.last_id, Arc::clone(waiter));
        }
        self.last_id
    }

    pub(super) fn remove(&mut self, keys: &[QueueKey], id: u64, waiter: &Waiter) {
        for key in keys {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            queue.remove(&id);
            if queue.is_empty() {
                self.queues.remove(key);
            }
        }

        if waiter.group.is_some() {
            self.consumers -= 1;
        }
    }

    /// Wakes the clients that compete with a waiter that has left. The plain readers of a stream do
    /// not compete, so none of them is woken.
    pub(super) fn wake_successors(&self, keys: &[QueueKey], waiter: &Waiter) {
        for key @ (_, kind) in keys {
            if waiter.group.is_some() {
                self.wake_consumers(key);
            } else if *kind != CollectionKind::Stream {
                self.wake(key, 1);
            }
        }
    }

    /// Wakes the `count` oldest clients of a key, or all plain readers if it is a stream. Returns
    /// the length of the queue.
    pub(super) fn wake(&self, key @ (_, kind): &QueueKey, count: usize) -> usize {
        let Some(queue) = self.queues.get(key) else { return 0 };
        let count = if *kind == CollectionKind::Stream { usize::MAX } else { count };

        let without_group = queue.values().filter(|waiter| waiter.group.is_none());
        for waiter in without_group.take(count) {
            waiter.signal.set(&self.turns);
        }
        queue.len()
    }

    /// Wakes consumers after any change of their key, because a consumer must also learn that its
    /// stream has been deleted or overwritten.
    pub(super) fn wake_consumers_of_changed(&self, events: &[ChangeEvent]) {
        if self.consumers == 0 {
            return;
        }

        let keys: foldhash::HashSet<_> = events.iter().map(ChangeEvent::key).collect();
        for key in keys {
            self.wake_consumers(&(key.clone(), CollectionKind::Stream));
        }
    }

    pub(super) fn wake_oldest_of_all(&self) {
        for key in self.queues.keys() {
            self.wake(key, 1);
            self.wake_consumers(key);
        }
    }

    /// Wakes the oldest few consumers of each group.
    fn wake_consumers(&self, key: &QueueKey) {
        let Some(queue) = self.queues.get(key) else { return };
        let mut woken_by_group: HashMap<&Bytes, usize> = HashMap::default();
        for waiter in queue.values() {
            let Some(group) = &waiter.group else { continue };
            let woken = woken_by_group.entry(group).or_default();
            if *woken < WOKEN_CONSUMERS_MAX {
                waiter.signal.set(&self.turns);
                *woken += 1;
            }
        }
    }
}
