//! Decides how long the cache's fence stays closed before `fence_keeper.rs` reopens it. Closing the
//! fence makes writes wait, so a Redis server that keeps failing must not be used again at once.

use std::time::Duration;

use super::limits::{CACHE_REOPEN_BACKOFF_MS_MAX, CACHE_REOPEN_BACKOFF_MS_MIN};
use crate::boot_instant::BootInstant;

const DELAY_MIN: Duration = Duration::from_millis(CACHE_REOPEN_BACKOFF_MS_MIN);
const DELAY_MAX: Duration = Duration::from_millis(CACHE_REOPEN_BACKOFF_MS_MAX);

#[derive(Default)]
pub(super) struct ReopenBackoff {
    fence: ObservedFence,
    delay: Duration,
}

#[derive(Default, Clone, Copy)]
enum ObservedFence {
    #[default]
    Unknown,
    OpenSince(BootInstant),
    ClosedSince(BootInstant),
}

impl ReopenBackoff {
    /// Returns the minimum time for which the fence stays closed.
    pub(super) const fn delay(&self) -> Duration {
        self.delay
    }

    pub(super) fn observe_open(&mut self) {
        if !matches!(self.fence, ObservedFence::OpenSince(_)) {
            self.fence = ObservedFence::OpenSince(BootInstant::now());
        }
    }

    /// Records that the fence is closed, and returns for how long this node has seen it closed.
    pub(super) fn observe_closed(&mut self) -> Duration {
        match self.fence {
            ObservedFence::ClosedSince(since) => return since.elapsed(),
            ObservedFence::OpenSince(since) => self.adjust_delay(since.elapsed()),
            ObservedFence::Unknown => {}
        }

        let closed_since = BootInstant::now();
        self.fence = ObservedFence::ClosedSince(closed_since);
        closed_since.elapsed()
    }

    /// The delay grows each time the fence closes again soon after opening.
    fn adjust_delay(&mut self, time_open: Duration) {
        self.delay = if time_open < DELAY_MAX {
            (self.delay * 2).clamp(DELAY_MIN, DELAY_MAX)
        } else {
            Duration::ZERO
        };
    }
}
