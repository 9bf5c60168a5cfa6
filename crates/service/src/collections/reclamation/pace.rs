//! Decides how many reminders are handled at once, so that the deletion of
//! fields keeps up with the clients that give them TTLs.
//!
//! The transactions of one page of reminders run concurrently and share their commits. A page may
//! have twice as many reminders as fields have received a deadline during the previous page. The
//! deletion thus gets a larger share of a node that creates more of its work, whereas many fields
//! that expire at once delay the clients of a quiet node only a little.

use kvstore_storage::Budget;
use kvstore_structures::new_deadline_count;

use crate::limits::{
    RECLAIM_MEMORY_BYTES, REMINDERS_PER_DEADLINE, REMINDERS_PER_PAGE_MAX, REMINDERS_PER_PAGE_MIN,
};

pub(super) struct ReclaimPace {
    counted_deadlines: u64,
}

impl ReclaimPace {
    pub(super) fn start() -> Self {
        Self { counted_deadlines: new_deadline_count() }
    }

    pub(super) fn next_page_length(&mut self, budget: &Budget) -> usize {
        let total = new_deadline_count();
        let new_deadlines = total - std::mem::replace(&mut self.counted_deadlines, total);

        let wanted = (new_deadlines as usize).saturating_mul(REMINDERS_PER_DEADLINE);

        // The transactions leave most of the memory for requests to the clients.
        let affordable = (budget.limit() / 4 / RECLAIM_MEMORY_BYTES) as usize;
        wanted.min(affordable).clamp(REMINDERS_PER_PAGE_MIN, REMINDERS_PER_PAGE_MAX)
    }
}
