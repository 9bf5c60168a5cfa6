//! A byte semaphore for in-flight data, which keeps requests within their share of the memory
//! budget.
//!
//! Memory is reserved before data is read and released after the data has been sent. A
//! `Reservation` travels with the data that it accounts for, and `ReservedRead` pairs the two so
//! that the reservation is not dropped by accident. Only values up to 4 KiB are read without a
//! reservation.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use kvstore_types::keep_alive;

/// Reservations up to this size may also use the headroom for small requests.
const SMALL_REQUEST_BYTES: u64 = 64 << 10;

/// A byte semaphore that never waits. If it is exhausted, the reservation fails and the client is
/// asked to retry. Small requests may exceed the limit by an eighth, so that large requests cannot
/// starve them.
#[derive(Debug, Clone)]
pub struct Budget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    limit: u64,
    used: AtomicU64,
    /// The budget that is also charged for each reservation, if this is a sub-budget.
    parent: Option<Budget>,
    /// The sum of the separate shares, if this is the outermost budget.
    shares: OnceLock<Budget>,
}

impl Default for Budget {
    /// Creates an unlimited budget.
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl Budget {
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self::with_parent(limit, None)
    }

    /// Creates a sub-budget. Its reservations count against this budget too, but together they
    /// cannot exceed `limit`.
    #[must_use]
    pub fn sub_budget(&self, limit: u64) -> Self {
        Self::with_parent(limit, Some(self.clone()))
    }

    /// Creates a budget for state that outlives requests. Its reservations do not count against
    /// this budget. Instead, the caches shrink by the amount that [`Self::separately_used`]
    /// reports.
    #[must_use]
    pub fn separate_share(&self, limit: u64) -> Self {
        self.shares().sub_budget(limit)
    }

    /// Returns the memory that all separate shares use.
    #[must_use]
    pub fn separately_used(&self) -> u64 {
        self.shares().used()
    }

    /// Reserves `bytes` until the reservation is dropped. Returns `None` if not enough memory is
    /// available.
    #[must_use]
    pub fn reserve(&self, bytes: u64) -> Option<Reservation> {
        let mut reservation = self.empty_reservation();
        reservation.grow(bytes).then_some(reservation)
    }

    /// Returns an empty reservation that can be grown later.
    #[must_use]
    pub fn empty_reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }

    #[must_use]
    pub fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Like [`Self::used`], but for the outermost budget if this is a sub-budget.
    #[must_use]
    pub fn total_used(&self) -> u64 {
        self.0.parent.as_ref().map_or_else(|| self.used(), Self::total_used)
    }

    /// Returns the limit in bytes, excluding the headroom for small requests.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.0.limit
    }

    fn with_parent(limit: u64, parent: Option<Self>) -> Self {
        Self(Arc::new(BudgetState {
            limit,
            used: AtomicU64::new(0),
            parent,
            shares: OnceLock::new(),
        }))
    }

    /// Returns the unlimited budget that is the parent of all separate shares, and so sums them up.
    fn shares(&self) -> &Self {
        match &self.0.parent {
            Some(parent) => parent.shares(),
            None => self.0.shares.get_or_init(Self::default),
        }
    }

    fn try_acquire(&self, bytes: u64, is_small: bool) -> bool {
        let BudgetState { limit, used, parent, .. } = &*self.0;
        let limit = if is_small { limit.saturating_add(limit / 8) } else { *limit };
        let acquired = used.try_update(Ordering::AcqRel, Ordering::Acquire, |used| {
            used.checked_add(bytes).filter(|sum| *sum <= limit)
        });
        if acquired.is_err() {
            return false;
        }

        if let Some(parent) = parent
            && !parent.try_acquire(bytes, is_small)
        {
            used.fetch_sub(bytes, Ordering::AcqRel);
            return false;
        }
        true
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
    /// Reserves `bytes` more. Returns `false` and changes nothing if not enough memory is
    /// available.
    #[must_use]
    pub fn grow(&mut self, bytes: u64) -> bool {
        let is_small = self.bytes.saturating_add(bytes) <= SMALL_REQUEST_BYTES;
        let acquired = self.budget.try_acquire(bytes, is_small);
        if acquired {
            self.bytes += bytes;
        }
        acquired
    }

    /// Resizes the reservation to `bytes`. Returns `false` and changes nothing if it must grow and
    /// not enough memory is available.
    #[must_use]
    pub fn resize(&mut self, bytes: u64) -> bool {
        if bytes == self.bytes {
            return true;
        }
        if bytes > self.bytes {
            return self.grow(bytes - self.bytes);
        }

        self.budget.release(self.bytes - bytes);
        self.bytes = bytes;
        true
    }

    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Attaches the reservation to `bytes`, so that it is released when the last reference to them
    /// is dropped.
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

/// The result of a read with its memory reservation, which must be kept until the whole result has
/// been sent.
#[derive(Debug)]
pub struct ReservedRead<T> {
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
        assert!(!reservation.resize(MIB + 1), "the size exceeds the budget");
        assert_eq!(
            (reservation.bytes(), budget.used()),
            (MIB / 2, MIB / 2),
            "a failed resize must not change the reservation"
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
        assert_eq!(child.total_used(), MIB);
        drop(reservation);
        assert!(parent.reserve(MIB / 2).is_some());
        let _more = parent.reserve(MIB / 4).unwrap();
        assert!(child.reserve(MIB / 2).is_none(), "the parent budget does not have enough left");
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
