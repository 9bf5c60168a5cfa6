//! Limits the writes that wait for space in the cache, because each of them keeps its request's memory
//! and counts toward the limit of requests in progress.

use std::sync::{Mutex, MutexGuard, PoisonError};

use kvstore_storage::Budget;

use crate::limits::CACHE_WAITERS_MEMORY_DIVISOR;

pub(crate) struct WaitingRoom {
    /// The node's memory for requests.
    budget: Budget,
    writes_max: usize,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    writes: usize,
    bytes: u64,
}

/// Counts a write as waiting until it is dropped.
pub(super) struct Place<'a> {
    room: &'a WaitingRoom,
    bytes: u64,
}

impl WaitingRoom {
    /// The waiting writes leave half of the memory and half of the requests to others.
    pub(crate) fn new(budget: Budget, requests_max: usize) -> Self {
        Self { budget, writes_max: requests_max / 2, waiting: Mutex::default() }
    }

    /// Returns `None` if a write of this size may not wait. The first one always may.
    pub(super) fn enter(&self, bytes: u64) -> Option<Place<'_>> {
        let mut waiting = self.waiting();

        // A request can hold much more than its batch, so the budget itself decides. It does not show
        // what the writes of followers hold on their own nodes, so their sizes have a limit too.
        let has_space = waiting.writes < self.writes_max
            && self.budget.used() <= self.budget.limit() / 2
            && waiting.bytes + bytes <= self.budget.limit() / CACHE_WAITERS_MEMORY_DIVISOR;
        if waiting.writes > 0 && !has_space {
            return None;
        }

        waiting.writes += 1;
        waiting.bytes += bytes;
        Some(Place { room: self, bytes })
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut waiting = self.room.waiting();
        waiting.writes -= 1;
        waiting.bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_writes_leave_requests_and_memory_to_others() {
        for (bytes, used_by_requests, expected) in
            [(1, 0, 50), (100, 0, 2), (1, 501, 1), (900, 0, 1)]
        {
            let budget = Budget::new(1_000);
            let _requests = budget.reserve(used_by_requests).unwrap();
            let room = WaitingRoom::new(budget, 100);

            // The second round shows that the writes give their places back.
            for _ in 0..2 {
                let places: Vec<_> = (0..100).map_while(|_| room.enter(bytes)).collect();
                assert_eq!(places.len(), expected, "{bytes} {used_by_requests}");
            }
        }
    }
}
