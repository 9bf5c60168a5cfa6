//! The memory budget: how `--memory-mb` is divided, and a semaphore of bytes for what is in flight.
//!
//! Bytes are reserved before they are read, and until they are sent. A `Reservation` travels with
//! what it accounts for; `Reserved` can't be taken apart without naming it. Only values up to 4 KiB
//! are read without asking.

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
    pub responses: u64,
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
            responses: in_flight / 4 * 3,
        }
    }
}

/// Reservations up to this many bytes may also take the room that is kept for small requests.
const SMALL_REQUEST_BYTES: u64 = 64 << 10;

/// A byte semaphore that never waits: none left means the caller is told to come back. An eighth on top of it is kept for small
/// requests, so that large ones, however many, do not shut them out.
#[derive(Debug, Clone)]
pub struct Budget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    limit: u64,
    used: AtomicU64,
    /// What this is a part of.
    parent: Option<Budget>,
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
        Self(Arc::new(BudgetState { limit, used: AtomicU64::new(0), parent: None }))
    }

    /// A budget for those who may take this many bytes of it together, and leave the rest to others.
    #[must_use]
    pub fn sub_budget(&self, limit: u64) -> Self {
        Self(Arc::new(BudgetState { limit, used: AtomicU64::new(0), parent: Some(self.clone()) }))
    }

    /// Takes bytes out of the budget until the reservation is dropped. `None` where not so many are left.
    #[must_use]
    pub fn reserve(&self, bytes: u64) -> Option<Reservation> {
        let mut reservation = self.empty_reservation();
        reservation.grow(bytes).then_some(reservation)
    }

    /// A reservation of no bytes, to be grown.
    #[must_use]
    pub fn empty_reservation(&self) -> Reservation {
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

    fn try_acquire(&self, bytes: u64, is_small: bool) -> bool {
        let BudgetState { limit, used, parent } = &*self.0;
        let limit = if is_small { limit.saturating_add(limit / 8) } else { *limit };
        let acquired = used.fetch_update(Ordering::AcqRel, Ordering::Acquire, |used| {
            used.checked_add(bytes).filter(|sum| *sum <= limit)
        });
        if acquired.is_err() {
            return false;
        }
        let parent_acquired =
            parent.as_ref().is_none_or(|parent| parent.try_acquire(bytes, is_small));
        if !parent_acquired {
            used.fetch_sub(bytes, Ordering::AcqRel);
        }
        parent_acquired
    }

    fn release(&self, bytes: u64) {
        self.0.used.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(parent) = &self.0.parent {
            parent.release(bytes);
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
        let acquired =
            self.budget.try_acquire(bytes, self.bytes.saturating_add(bytes) <= SMALL_REQUEST_BYTES);
        if acquired {
            self.bytes += bytes;
        }
        acquired
    }

    /// Holds this many bytes from now on. `false`, and nothing is changed, where it takes more and not so many are left.
    #[must_use]
    pub fn resize(&mut self, bytes: u64) -> bool {
        if let Some(missing) = bytes.checked_sub(self.bytes) {
            return missing == 0 || self.grow(missing);
        }
        self.budget.release(self.bytes - bytes);
        self.bytes = bytes;
        true
    }

    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Ties the reservation to the bytes that it accounts for: it ends with the last handle to them.
    #[must_use]
    pub fn attach(self, bytes: Bytes) -> Bytes {
        keep_alive(bytes, self)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

/// What was read, with its share of the budget, which must be kept until all of it is sent.
#[derive(Debug)]
pub struct Reserved<T> {
    pub value: T,
    pub reservation: Reservation,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn reservation_resizes_within_the_budget() {
        let budget = Budget::new(MIB);
        let mut reservation = budget.reserve(MIB / 2).unwrap();
        assert!(!reservation.resize(MIB + 1), "more than there is");
        assert_eq!(
            (reservation.bytes(), budget.used()),
            (MIB / 2, MIB / 2),
            "a refused share stays as it was"
        );
        assert!(reservation.resize(MIB));
        assert!(budget.reserve(SMALL_REQUEST_BYTES + 1).is_none());
        assert!(reservation.resize(10));
        assert_eq!((reservation.bytes(), budget.used()), (10, 10));
        drop(reservation);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn large_requests_leave_headroom_for_small_ones() {
        let budget = Budget::new(MIB);
        let _large = budget.reserve(MIB).unwrap();
        let small: Vec<_> = std::iter::from_fn(|| budget.reserve(SMALL_REQUEST_BYTES)).collect();
        assert_eq!(small.len() as u64, MIB / 8 / SMALL_REQUEST_BYTES);
    }

    #[test]
    fn sub_budget_is_limited_by_itself_and_its_parent() {
        let parent = Budget::new(MIB);
        let child = parent.sub_budget(MIB / 2);
        let reservation = child.reserve(MIB / 2).unwrap();
        assert!(child.reserve(SMALL_REQUEST_BYTES + 1).is_none());
        assert_eq!((child.used(), parent.used()), (MIB / 2, MIB / 2));
        let rest = parent.reserve(MIB / 2).unwrap();
        drop(reservation);
        assert!(parent.reserve(MIB / 2).is_some());
        let _more = parent.reserve(MIB / 4).unwrap();
        assert!(child.reserve(MIB / 2).is_none(), "the whole has not so much left");
        assert_eq!((child.used(), parent.used()), (0, MIB / 4 * 3));
        drop(rest);
        assert_eq!(parent.used(), MIB / 4);
    }

    #[test]
    fn attached_reservation_is_released_with_last_reference() {
        let budget = Budget::new(MIB);
        let bytes = budget.reserve(5).unwrap().attach(Bytes::from_static(b"value"));
        let slice = bytes.slice(1..3);
        drop(bytes);
        assert_eq!((&*slice, budget.used()), (&b"al"[..], 5));
        drop(slice);
        assert_eq!(budget.used(), 0);
    }
}
