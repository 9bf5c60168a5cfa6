//! The threads that run queued disk reads for `ReaderThreads`.
//!
//! - **Threads are woken one at a time**, and each one wakes the next if reads are still queued. A
//!   wakeup costs about as much as a read from the page cache, and a busy thread may finish the
//!   queued work before the woken thread runs.
//! - **The most recently idle thread is woken first.** A sequential scan then stays on one thread
//!   with warm caches, instead of leaving allocator memory behind on every thread.
//! - **A thread is replaced after a large read.** The allocator would otherwise keep that memory,
//!   even after the response is sent, until the thread allocates again or exits.

use std::sync::Arc;

use kvstore_storage::{RejectionReason, StoreError, limits::READ_QUEUE_MAX};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::queue::{ReadJob, ReadQueue};

/// A thread is replaced after reading more than this. A page of small entries is below the limit,
/// so a scan stays on one thread.
pub(super) const LARGE_READ_BYTES: u64 = 4 << 20;

#[derive(Default)]
pub(super) struct Pool {
    pub(super) state: Mutex<PoolState>,
}

#[derive(Default)]
pub(super) struct PoolState {
    pub(super) queue: ReadQueue,
    /// The condition variable of each idle thread, with the most recently idle thread last.
    sleepers: Vec<Arc<Condvar>>,
    /// Whether a thread has been woken but is not running yet.
    is_waking: bool,
    is_stopped: bool,
}

impl Pool {
    pub(super) fn start_thread(self: &Arc<Self>, name: String) -> std::io::Result<()> {
        let pool = Arc::clone(self);
        std::thread::Builder::new().name(name.clone()).spawn(move || pool.run_worker(name))?;
        Ok(())
    }

    /// Queues a read and returns its number in the queue.
    pub(super) fn enqueue(&self, job: ReadJob) -> Result<u64, StoreError> {
        let mut state = self.state.lock();
        if state.queue.len() >= READ_QUEUE_MAX {
            return Err(RejectionReason::ReadQueueFull.into());
        }

        let number = state.queue.push(job);
        unlock_and_wake_one(state);
        Ok(number)
    }

    /// Makes all threads exit, and drops the queued reads, for which no caller is waiting anymore.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.queue = ReadQueue::default();

        for sleeper in state.sleepers.drain(..) {
            sleeper.notify_one();
        }
    }

    fn run_worker(self: &Arc<Self>, name: String) {
        let wakeup = Arc::new(Condvar::new());
        while let Some(job) = self.wait_for_job(&wakeup) {
            // A panic fails only this read, and the thread keeps running.
            let bytes = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job)).unwrap_or(0);

            // Exiting releases the memory that the allocator keeps for this thread.
            if bytes > LARGE_READ_BYTES {
                let replacement = self.start_thread(name.clone());
                if replacement.is_ok() {
                    return;
                }
            }
        }
    }

    /// Sleeps on `wakeup` until a read is queued. Returns `None` once the pool has been stopped.
    fn wait_for_job(&self, wakeup: &Arc<Condvar>) -> Option<ReadJob> {
        let mut state = self.state.lock();
        while !state.is_stopped {
            if let Some(job) = state.queue.next() {
                if !state.queue.is_empty() {
                    unlock_and_wake_one(state);
                }
                return Some(job);
            }

            state.sleepers.push(Arc::clone(wakeup));
            wakeup.wait(&mut state);
            state.is_waking = false;
        }
        None
    }
}

/// Wakes an idle thread, unless one is already waking up. That thread wakes the next one if needed.
fn unlock_and_wake_one(mut state: MutexGuard<'_, PoolState>) {
    if state.is_waking {
        return;
    }
    let Some(sleeper) = state.sleepers.pop() else { return };

    state.is_waking = true;
    drop(state);
    sleeper.notify_one();
}

impl PoolState {
    /// Returns the number of threads that no queued read is going to occupy.
    pub(super) fn idle_threads(&self) -> usize {
        let threads_without_read = self.sleepers.len() + usize::from(self.is_waking);
        threads_without_read.saturating_sub(self.queue.len())
    }
}
