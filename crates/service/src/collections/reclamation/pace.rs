//! Decides how soon reminders are searched and how many are handled at once, so that the deletion of
//! fields keeps up with the clients that give them TTLs.
//!
//! The transactions of one page of reminders run concurrently and share their commits. A page may
//! have twice as many reminders as fields have received a deadline during the previous page. The
//! deletion thus gets a larger share of a node that creates more of its work, whereas many fields
//! that expire at once delay the clients of a quiet node only a little.

use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_storage::Budget;
use kvstore_types::Timestamp;

use crate::{
    collections::element::deadline::FieldDeadline,
    limits::{
        RECLAIM_MEMORY_BYTES, REMINDERS_PER_DEADLINE, REMINDERS_PER_PAGE_MAX,
        REMINDERS_PER_PAGE_MIN,
    },
};

static NEW_DEADLINES: AtomicU64 = AtomicU64::new(0);
/// The earliest deadline that has been set since the previous one passed, in milliseconds.
static EARLIEST_NEW_DEADLINE: AtomicU64 = AtomicU64::new(u64::MAX);

/// Records that this process has given a field a deadline.
pub(in crate::collections) fn record_new_deadline(deadline: FieldDeadline) {
    NEW_DEADLINES.fetch_add(1, Ordering::Relaxed);
    EARLIEST_NEW_DEADLINE.fetch_min(deadline.as_millis(), Ordering::Relaxed);
}

/// Returns whether a recorded deadline has passed, and then forgets the recorded ones. This is only
/// a hint that a search is worth its cost.
pub(in crate::collections) fn take_passed_deadline(now: Timestamp) -> bool {
    let now_ms = FieldDeadline::at(now).as_millis();
    let has_passed = EARLIEST_NEW_DEADLINE.load(Ordering::Relaxed) <= now_ms;
    if has_passed {
        EARLIEST_NEW_DEADLINE.store(u64::MAX, Ordering::Relaxed);
    }
    has_passed
}

pub(in crate::collections) struct ReclaimPace {
    counted_deadlines: u64,
}

impl ReclaimPace {
    pub(in crate::collections) fn start() -> Self {
        Self { counted_deadlines: NEW_DEADLINES.load(Ordering::Relaxed) }
    }

    pub(in crate::collections) fn next_page_length(&mut self, budget: &Budget) -> usize {
        let total = NEW_DEADLINES.load(Ordering::Relaxed);
        let new_deadlines = total - std::mem::replace(&mut self.counted_deadlines, total);

        let wanted = (new_deadlines as usize).saturating_mul(REMINDERS_PER_DEADLINE);

        // The transactions leave most of the memory for requests to the clients.
        let affordable = (budget.limit() / 4 / RECLAIM_MEMORY_BYTES) as usize;
        wanted.min(affordable).clamp(REMINDERS_PER_PAGE_MIN, REMINDERS_PER_PAGE_MAX)
    }
}
