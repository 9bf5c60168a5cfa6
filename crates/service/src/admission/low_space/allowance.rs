//! Counts the bytes that writes add on a nearly full disk, so that the exceptions for job queues
//! cannot fill it.

use std::sync::atomic::{AtomicI64, Ordering};

/// The bytes that exceptions have added, less the bytes that removals have freed since.
#[derive(Default)]
pub(super) struct UsedAllowance(AtomicI64);

impl UsedAllowance {
    /// Returns `false` without adding anything if `cost` is positive and `allowance` is used up.
    pub(super) fn try_charge(&self, cost: i64, allowance: i64) -> bool {
        let update = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            let is_allowed = cost <= 0 || used < allowance;
            is_allowed.then(|| (used + cost).max(0))
        });
        update.is_ok()
    }

    /// Subtracts `bytes`. A negative number has no effect.
    pub(super) fn refund(&self, bytes: i64) {
        // A cost that is not positive is accepted with any allowance.
        let cost = -bytes.max(0);
        self.try_charge(cost, i64::MAX);
    }

    pub(super) fn is_zero(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    pub(super) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}
