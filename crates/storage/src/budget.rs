//! The memory budget: how `--memory-mb` is divided, and a semaphore of bytes for what is in flight.
//!
//! Bytes are reserved before they are read, and until they are sent. A `Reservation` travels with what it accounts for; `Held` can't be
//! taken apart without naming it. Only values up to 4 KiB are read without asking.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use kvstore_types::keep_alive;

/// How the memory budget is divided, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    /// RocksDB's block cache, in which the write buffers are counted too.
    pub block_cache: u64,
    /// The part of `block_cache` that write buffers may take.
    pub write_buffers: u64,
    pub entry_cache: u64,
    /// Bodies, queued batches, groups and pages in flight.
    pub in_flight: u64,
    /// The part of `in_flight` that answers may take: clients that do not read them must not keep others from writing.
    pub answers: u64,
}

impl MemoryPlan {
    /// Divides a budget: a quarter for what is in flight, an eighth for entries, half for RocksDB less a share for the process
    /// itself (threads, compaction's buffers, what the allocator holds), which does not grow beyond 64 MiB.
    #[must_use]
    pub const fn from_mb(memory_mb: u64) -> Self {
        let total = memory_mb << 20;
        let process = if total / 8 < 64 << 20 { total / 8 } else { 64 << 20 };
        let block_cache = total / 2 - process;
        let in_flight = total / 4;
        Self {
            block_cache,
            write_buffers: block_cache / 2,
            entry_cache: total / 8,
            in_flight,
            answers: in_flight / 4 * 3,
        }
    }
}

/// Reservations up to this many bytes may also take the room that is kept for small requests.
const SMALL_BYTES: u64 = 64 << 10;

/// A byte semaphore that never waits: none left means the caller is told to come back. An eighth on top of it is kept for small
/// requests, so that large ones, however many, do not shut them out.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Counter>);

#[derive(Debug)]
struct Counter {
    limit: u64,
    used: AtomicU64,
    /// What this is a part of.
    whole: Option<Budget>,
}

impl Default for Budget {
    /// As much as is asked for.
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl Budget {
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self(Arc::new(Counter { limit, used: AtomicU64::new(0), whole: None }))
    }

    /// A budget for those who may take this many bytes of it together, and leave the rest to others.
    #[must_use]
    pub fn part(&self, limit: u64) -> Self {
        Self(Arc::new(Counter { limit, used: AtomicU64::new(0), whole: Some(self.clone()) }))
    }

    /// Takes bytes out of the budget until the reservation is dropped. `None` where not so many are left.
    #[must_use]
    pub fn reserve(&self, bytes: u64) -> Option<Reservation> {
        let mut reservation = self.nothing();
        reservation.grow(bytes).then_some(reservation)
    }

    /// A reservation of no bytes, to be grown.
    #[must_use]
    pub fn nothing(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }

    #[must_use]
    pub fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Bytes in all, without the room for small requests.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.0.limit
    }

    fn take(&self, bytes: u64, is_small: bool) -> bool {
        let Counter { limit, used, whole } = &*self.0;
        let limit = if is_small { limit.saturating_add(limit / 8) } else { *limit };
        let taken = used.fetch_update(Ordering::AcqRel, Ordering::Acquire, |used| {
            used.checked_add(bytes).filter(|sum| *sum <= limit)
        });
        if taken.is_err() {
            return false;
        }
        let is_there = whole.as_ref().is_none_or(|whole| whole.take(bytes, is_small));
        if !is_there {
            used.fetch_sub(bytes, Ordering::AcqRel);
        }
        is_there
    }

    fn give_back(&self, bytes: u64) {
        self.0.used.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(whole) = &self.0.whole {
            whole.give_back(bytes);
        }
    }
}

#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    bytes: u64,
}

impl Reservation {
    /// Takes more. `false`, and nothing is taken, where not so many are left.
    #[must_use]
    pub fn grow(&mut self, bytes: u64) -> bool {
        let is_taken = self.budget.take(bytes, self.bytes.saturating_add(bytes) <= SMALL_BYTES);
        if is_taken {
            self.bytes += bytes;
        }
        is_taken
    }

    /// Holds this many bytes from now on. `false`, and nothing is changed, where it takes more and not so many are left.
    #[must_use]
    pub fn set(&mut self, bytes: u64) -> bool {
        if let Some(missing) = bytes.checked_sub(self.bytes) {
            return missing == 0 || self.grow(missing);
        }
        self.budget.give_back(self.bytes - bytes);
        self.bytes = bytes;
        true
    }

    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Ties the reservation to the bytes that it accounts for: it ends with the last handle to them.
    #[must_use]
    pub fn hold(self, bytes: Bytes) -> Bytes {
        keep_alive(bytes, self)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.give_back(self.bytes);
    }
}

/// What was read, with its share of the budget, which must be kept until all of it is sent.
#[derive(Debug)]
pub struct Held<T> {
    pub value: T,
    pub share: Reservation,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_share_is_made_larger_or_smaller_within_the_budget() {
        let budget = Budget::new(MIB);
        let mut share = budget.reserve(MIB / 2).unwrap();
        assert!(!share.set(MIB + 1), "more than there is");
        assert_eq!(
            (share.bytes(), budget.used()),
            (MIB / 2, MIB / 2),
            "a refused share stays as it was"
        );
        assert!(share.set(MIB));
        assert!(budget.reserve(SMALL_BYTES + 1).is_none());
        assert!(share.set(10));
        assert_eq!((share.bytes(), budget.used()), (10, 10));
        drop(share);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn large_requests_leave_room_for_small_ones() {
        let budget = Budget::new(MIB);
        let _large = budget.reserve(MIB).unwrap();
        let small: Vec<_> = std::iter::from_fn(|| budget.reserve(SMALL_BYTES)).collect();
        assert_eq!(small.len() as u64, MIB / 8 / SMALL_BYTES);
    }

    #[test]
    fn a_part_leaves_the_rest_to_others() {
        let whole = Budget::new(MIB);
        let part = whole.part(MIB / 2);
        let share = part.reserve(MIB / 2).unwrap();
        assert!(part.reserve(SMALL_BYTES + 1).is_none());
        assert_eq!((part.used(), whole.used()), (MIB / 2, MIB / 2));
        let rest = whole.reserve(MIB / 2).unwrap();
        drop(share);
        assert!(whole.reserve(MIB / 2).is_some());
        let _more = whole.reserve(MIB / 4).unwrap();
        assert!(part.reserve(MIB / 2).is_none(), "the whole has not so much left");
        assert_eq!((part.used(), whole.used()), (0, MIB / 4 * 3));
        drop(rest);
        assert_eq!(whole.used(), MIB / 4);
    }

    #[test]
    fn bytes_hold_their_share_until_the_last_handle_is_dropped() {
        let budget = Budget::new(MIB);
        let bytes = budget.reserve(5).unwrap().hold(Bytes::from_static(b"value"));
        let piece = bytes.slice(1..3);
        drop(bytes);
        assert_eq!((&*piece, budget.used()), (&b"al"[..], 5));
        drop(piece);
        assert_eq!(budget.used(), 0);
    }
}
