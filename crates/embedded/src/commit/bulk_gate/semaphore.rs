//! A semaphore that admits bulk writes until their total cost would fill one commit group. Its
//! waiters are ordered by their [`BulkRank`].

use std::{collections::VecDeque, sync::Arc};

use kvstore_storage::{BulkRank, limits::GROUP_BYTES_MAX};
use parking_lot::Mutex;
use tokio::sync::oneshot;

#[derive(Clone, Default)]
pub(super) struct BulkSemaphore(Arc<Mutex<SemaphoreState>>);

#[derive(Default)]
struct SemaphoreState {
    used: usize,
    waiting: VecDeque<BulkWaiter>,
}

struct BulkWaiter {
    rank: BulkRank,
    cost: usize,
    reply: oneshot::Sender<BulkShare>,
}

/// A part of the semaphore, which is returned when this value is dropped.
pub(super) struct BulkShare {
    semaphore: BulkSemaphore,
    cost: usize,
}

impl BulkSemaphore {
    /// Asks for a share. Dropping the receiver withdraws the request.
    pub(super) fn request(&self, rank: BulkRank, cost: usize) -> oneshot::Receiver<BulkShare> {
        let (reply, share) = oneshot::channel();

        // A write that costs more than the whole semaphore would otherwise wait forever.
        let cost = cost.min(GROUP_BYTES_MAX);
        self.0.lock().waiting.push_back(BulkWaiter { rank, cost, reply });

        self.grant_shares();
        share
    }

    fn grant_shares(&self) {
        while let Some(BulkWaiter { cost, reply, .. }) = self.admit_next() {
            // If the waiter has just left, the share is dropped here. Dropping a share locks the
            // state, so this loop must not hold the lock.
            let _ = reply.send(BulkShare { semaphore: self.clone(), cost });
        }
    }

    /// Dequeues the next waiter and adds its cost to `used`, unless that cost does not fit yet.
    fn admit_next(&self) -> Option<BulkWaiter> {
        let mut state = self.0.lock();
        state.waiting.retain(|waiter| !waiter.reply.is_closed());
        BulkRank::promote_cheapest(&mut state.waiting, |waiter| Some(&mut waiter.rank));

        let free = GROUP_BYTES_MAX - state.used;
        let next = state.waiting.pop_front_if(|waiter| waiter.cost <= free)?;
        state.used += next.cost;
        Some(next)
    }
}

impl Drop for BulkShare {
    fn drop(&mut self) {
        self.semaphore.0.lock().used -= self.cost;
        self.semaphore.grant_shares();
    }
}
