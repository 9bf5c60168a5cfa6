//! The clock behind `TIME`. Rate limiters use its readings as unique members of a sorted set, but
//! the store clock can return the same time to many scripts.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::limits::TIME_LEAD_MICROS_MAX;

#[derive(Default)]
pub(crate) struct UniqueTime(AtomicI64);

impl UniqueTime {
    /// Returns the clock's reading in microseconds, raised if necessary to exceed the previous
    /// result. A clock that has been set far back is followed instead.
    pub(crate) fn next(&self, clock: impl Fn() -> i64) -> i64 {
        loop {
            let last = self.0.load(Relaxed);
            let now = clock();
            let lead = last.saturating_sub(now);
            let is_slightly_behind = (0..TIME_LEAD_MICROS_MAX).contains(&lead);
            let next = if is_slightly_behind { last + 1 } else { now };

            if self.0.compare_exchange(last, next, Relaxed, Relaxed).is_ok() {
                return next;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_increases_unless_the_clock_is_set_far_back() {
        let time = UniqueTime::default();
        let late = 2 * TIME_LEAD_MICROS_MAX;
        let results = [50, 50, 40, 60, late, 70].map(|now| time.next(|| now));
        assert_eq!(results, [50, 51, 52, 60, late, 70]);
    }
}
