//! Counts the deadlines that this process gives to fields, so that
//! the service's reclamation task can keep up with them.

use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_types::Timestamp;

use crate::formats::element::deadline::FieldDeadline;

static NEW_DEADLINES: AtomicU64 = AtomicU64::new(0);
/// The earliest deadline that has been set since the previous one passed, in milliseconds.
static EARLIEST_NEW_DEADLINE: AtomicU64 = AtomicU64::new(u64::MAX);

/// Records that this process has given a field a deadline.
pub(super) fn record_new_deadline(deadline: FieldDeadline) {
    NEW_DEADLINES.fetch_add(1, Ordering::Relaxed);
    EARLIEST_NEW_DEADLINE.fetch_min(deadline.as_millis(), Ordering::Relaxed);
}

/// Returns the number of deadlines that have been recorded so far.
pub fn new_deadline_count() -> u64 {
    NEW_DEADLINES.load(Ordering::Relaxed)
}

/// Returns whether a recorded deadline has passed, and then forgets the recorded ones. This is only
/// a hint that a search is worth its cost.
pub fn take_passed_deadline(now: Timestamp) -> bool {
    let now_ms = FieldDeadline::at(now).as_millis();
    let has_passed = EARLIEST_NEW_DEADLINE.load(Ordering::Relaxed) <= now_ms;
    if has_passed {
        EARLIEST_NEW_DEADLINE.store(u64::MAX, Ordering::Relaxed);
    }
    has_passed
}
