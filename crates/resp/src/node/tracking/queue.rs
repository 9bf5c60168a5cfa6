//! A queue of invalidations. Its memory is bounded without a loss, because a full queue is replaced
//! by one invalidation of the client's whole cache.

use std::time::Instant;

use bytes::Bytes;
use kvstore_service::{Budget, Reservation};
use kvstore_types::{Key, Revision};

use crate::limits::INVALIDATIONS_BYTES_MAX;

/// The approximate memory of a queued key in addition to its name.
const KEY_OVERHEAD_BYTES: usize = 200;

/// A stored key with the name under which a client knows it.
#[derive(Debug, Clone)]
pub(crate) struct NamedKey {
    pub(crate) key: Key,
    pub(crate) name: Bytes,
}

/// One message that invalidates keys.
#[derive(Debug)]
pub(crate) struct Invalidation {
    pub(crate) keys: Vec<NamedKey>,
    /// The write that has caused it, if the connection need not hear of its own writes of this kind.
    pub(crate) write: Option<Revision>,
}

#[derive(Debug, Default)]
pub(crate) enum Invalidations {
    #[default]
    None,
    Keys(Vec<Invalidation>, Reservation),
    WholeCache,
}

#[derive(Debug, Default)]
pub(crate) struct InvalidationQueue {
    queued: Invalidations,
    /// When the oldest queued invalidation was caused.
    pub(super) since: Option<Instant>,
}

impl Invalidation {
    fn memory_bytes(&self) -> u64 {
        let sizes = self.keys.iter().map(|named| named.name.len() + KEY_OVERHEAD_BYTES);
        sizes.sum::<usize>() as u64
    }
}

impl InvalidationQueue {
    pub(crate) fn push(&mut self, invalidation: Invalidation, budget: &Budget) {
        self.since.get_or_insert_with(Instant::now);
        if matches!(self.queued, Invalidations::None) {
            self.queued = Invalidations::Keys(Vec::new(), budget.empty_reservation());
        }
        let Invalidations::Keys(queued, reservation) = &mut self.queued else { return };

        let bytes = invalidation.memory_bytes();
        let fits =
            reservation.bytes() + bytes <= INVALIDATIONS_BYTES_MAX && reservation.grow(bytes);
        if fits {
            queued.push(invalidation);
        } else {
            self.queued = Invalidations::WholeCache;
        }
    }

    pub(crate) fn push_whole_cache(&mut self) {
        self.since.get_or_insert_with(Instant::now);
        self.queued = Invalidations::WholeCache;
    }

    /// Moves all invalidations of `earlier` into this queue. They keep their age.
    pub(crate) fn append(&mut self, mut earlier: Self, budget: &Budget) {
        self.since = self.since.into_iter().chain(earlier.since).min();

        match earlier.take() {
            Invalidations::None => {}
            Invalidations::WholeCache => self.push_whole_cache(),
            Invalidations::Keys(invalidations, reservation) => {
                drop(reservation);
                for invalidation in invalidations {
                    self.push(invalidation, budget);
                }
            }
        }
    }

    /// Removes the invalidations that one of these writes has caused.
    pub(crate) fn remove_writes(&mut self, writes: &[Revision]) {
        let Invalidations::Keys(queued, _) = &mut self.queued else { return };
        queued.retain(|queued| queued.write.is_none_or(|write| !writes.contains(&write)));
        if queued.is_empty() {
            self.take();
        }
    }

    pub(crate) fn take(&mut self) -> Invalidations {
        std::mem::take(self).queued
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.since.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invalidation(write: u64) -> Invalidation {
        let key = NamedKey { key: Key::new("a").unwrap(), name: "a".into() };
        Invalidation { keys: vec![key], write: Some(Revision(write)) }
    }

    #[test]
    fn full_queue_invalidates_the_whole_cache_and_frees_its_memory() {
        for budget in [Budget::new(10_000), Budget::default()] {
            let mut queue = InvalidationQueue::default();
            for write in 0..INVALIDATIONS_BYTES_MAX / 100 {
                queue.push(invalidation(write), &budget);
            }

            assert_eq!(budget.used(), 0);
            assert!(matches!(queue.take(), Invalidations::WholeCache));
            assert!(queue.is_empty());
        }
    }

    #[test]
    fn only_the_given_writes_are_removed() {
        let mut queue = InvalidationQueue::default();
        queue.push(invalidation(1), &Budget::default());
        queue.push(invalidation(2), &Budget::default());

        queue.remove_writes(&[Revision(1)]);
        assert!(!queue.is_empty());
        queue.remove_writes(&[Revision(2)]);
        assert!(queue.is_empty());
    }
}
