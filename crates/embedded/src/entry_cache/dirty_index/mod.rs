//! Finds the changes that have not been written back yet, and keeps stale data out of the cache.
//!
//! Keys are hashed into stripes. A stripe has a lock, its dirty keys and a write counter. If a key
//! is not dirty, the storage engine has its current state, and the reader gets a ticket with the
//! count. The reader may cache what it has read only if the count is unchanged. This follows the
//! lease tokens in "Scaling Memcache at Facebook" (NSDI 2013). `quick_cache`'s own placeholders are
//! not used, so that loom can test the real code.

use std::{hash::BuildHasher, sync::Arc};

use foldhash::{HashMap, fast::RandomState};
use kvstore_types::Key;
use parking_lot::Mutex;

use super::key_state::CachedKeyState;

/// An empty stripe keeps this capacity, so the memory of a huge transaction is released.
const IDLE_STRIPE_CAPACITY: usize = 100;

pub(crate) enum EntryCacheLookup {
    Hit(CachedKeyState),
    /// The ticket allows the caller to fill the cache from the storage engine.
    Miss(FillTicket),
}

impl EntryCacheLookup {
    pub(super) fn hit(self) -> Option<CachedKeyState> {
        match self {
            Self::Hit(state) => Some(state),
            Self::Miss(_) => None,
        }
    }
}

/// Permission to fill the cache, valid until the next write to the stripe.
#[derive(Debug)]
pub(crate) struct FillTicket {
    writes: u64,
    /// The key had not changed after this log record when the ticket was issued.
    pub(super) record: u64,
}

/// All changes to the cache, except evictions, run under the lock of their key's stripe.
pub(super) struct DirtyIndex<L = Mutex<Stripe>> {
    stripes: Box<[L]>,
    hasher: RandomState,
}

#[derive(Default)]
pub(super) struct Stripe {
    dirty: HashMap<Key, Arc<CachedKeyState>>,
    writes: u64,
    /// The number of the last log record that changed any key of the stripe.
    last_record: u64,
}

/// The lock of a stripe. It is a trait so that tests can substitute loom's mutex.
pub(super) trait StripeLock: Default {
    fn with<R>(&self, action: impl FnOnce(&mut Stripe) -> R) -> R;
}

impl StripeLock for Mutex<Stripe> {
    fn with<R>(&self, action: impl FnOnce(&mut Stripe) -> R) -> R {
        action(&mut self.lock())
    }
}

impl<L: StripeLock> DirtyIndex<L> {
    pub(super) fn new(stripes: usize) -> Self {
        let stripes = (0..stripes.next_power_of_two()).map(|_| L::default()).collect();
        Self { stripes, hasher: RandomState::default() }
    }

    /// Like [`Self::find`], but leaves the cache unchanged.
    #[inline]
    pub(super) fn peek(&self, key: &Key) -> EntryCacheLookup {
        self.find(key, |_| ())
    }

    /// Returns the state of a dirty key, or a ticket if the key is not dirty. For a dirty key, it
    /// also calls `update_cache` under the stripe's lock.
    pub(super) fn find(
        &self,
        key: &Key,
        update_cache: impl FnOnce(&Arc<CachedKeyState>),
    ) -> EntryCacheLookup {
        self.stripe(key).with(|stripe| match stripe.dirty.get(key) {
            Some(state) => {
                update_cache(state);
                EntryCacheLookup::Hit(CachedKeyState::clone(state))
            }
            None => EntryCacheLookup::Miss(FillTicket {
                writes: stripe.writes,
                record: stripe.last_record,
            }),
        })
    }

    /// Returns a log record after which the key has not changed.
    pub(super) fn last_change(&self, key: &Key) -> u64 {
        self.stripe(key).with(|stripe| stripe.last_record)
    }

    /// Calls `update_cache` if the key's ticket is still valid.
    pub(super) fn fill(&self, key: &Key, ticket: &FillTicket, update_cache: impl FnOnce()) {
        self.stripe(key).with(|stripe| {
            if stripe.writes == ticket.writes {
                update_cache();
            }
        });
    }

    /// Marks a key as dirty, invalidates the tickets of its stripe, and calls `update_cache` under
    /// the stripe's lock.
    pub(super) fn write(
        &self,
        key: &Key,
        state: &Arc<CachedKeyState>,
        update_cache: impl FnOnce(),
    ) {
        self.stripe(key).with(|stripe| {
            stripe.writes += 1;
            stripe.last_record = state.record;
            stripe.dirty.insert(key.clone(), Arc::clone(state));
            update_cache();
        });
    }

    /// Forgets a state that has been written back, unless the key has changed again.
    pub(super) fn mark_written(&self, key: &Key, written: &Arc<CachedKeyState>) {
        self.stripe(key).with(|stripe| {
            let is_latest = stripe.dirty.get(key).is_some_and(|state| Arc::ptr_eq(state, written));
            if !is_latest {
                return;
            }

            stripe.dirty.remove(key);
            if stripe.dirty.is_empty() {
                stripe.dirty.shrink_to(IDLE_STRIPE_CAPACITY);
            }
        });
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::indexing_slicing,
        reason = "the low bits of the hash choose one of a power of two of stripes"
    )]
    fn stripe(&self, key: &Key) -> &L {
        &self.stripes[self.hasher.hash_one(key) as usize & (self.stripes.len() - 1)]
    }
}

#[cfg(test)]
mod tests;
