//! Decides how many reminders are handled at once, so that the deletion of fields keeps up with the
//! clients that give them TTLs.
//!
//! The transactions of one page of reminders run concurrently and share their commits. A page may
//! have twice as many reminders as fields have received a deadline during the previous page. The
//! deletion thus gets a larger share of a node that creates more of its work, whereas many fields
//! that expire at once delay the clients of a quiet node only a little.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::{REMINDERS_PER_DEADLINE, REMINDERS_PER_PAGE_MAX, REMINDERS_PER_PAGE_MIN};

static NEW_DEADLINES: AtomicU64 = AtomicU64::new(0);

/// Records that this process has given a field a deadline.
pub(super) fn count_new_deadline() {
    NEW_DEADLINES.fetch_add(1, Ordering::Relaxed);
}

pub(super) struct ReclaimPace {
    counted_deadlines: u64,
}

impl ReclaimPace {
    pub(super) fn start() -> Self {
        Self { counted_deadlines: NEW_DEADLINES.load(Ordering::Relaxed) }
    }

    pub(super) fn next_page_length(&mut self) -> usize {
        let total = NEW_DEADLINES.load(Ordering::Relaxed);
        let new_deadlines = total - std::mem::replace(&mut self.counted_deadlines, total);

        let wanted = (new_deadlines as usize).saturating_mul(REMINDERS_PER_DEADLINE);
        wanted.clamp(REMINDERS_PER_PAGE_MIN, REMINDERS_PER_PAGE_MAX)
    }
}
