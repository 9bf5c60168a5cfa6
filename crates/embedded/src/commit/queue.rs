//! The committer's FIFO queue, which is bounded to provide backpressure. A caller that stops
//! waiting removes its job, which frees the job's memory.
//!
//! Each job is removed exactly once, either by the committer or by its caller. This guarantees that
//! a batch reported as *not applied* is never applied later.

use kvstore_storage::limits::QUEUE_BATCHES_MAX;
use parking_lot::{Condvar, Mutex};

use crate::fifo::Fifo;

/// A job queue with a single consumer thread.
pub(crate) struct JobQueue<J> {
    state: Mutex<QueueState<J>>,
    not_empty: Condvar,
}

struct QueueState<J> {
    jobs: Fifo<J>,
    is_closed: bool,
}

impl<J> Default for JobQueue<J> {
    fn default() -> Self {
        Self {
            state: Mutex::new(QueueState { jobs: Fifo::default(), is_closed: false }),
            not_empty: Condvar::new(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueError {
    Full,
    Closed,
}

impl<J> JobQueue<J> {
    pub(crate) fn push(&self, job: J) -> Result<QueuedJobHandle<'_, J>, EnqueueError> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(EnqueueError::Closed);
        }
        if state.jobs.len() >= QUEUE_BATCHES_MAX {
            return Err(EnqueueError::Full);
        }
        let number = state.jobs.push(job);
        drop(state);
        self.not_empty.notify_one();
        Ok(QueuedJobHandle { queue: self, number: Some(number) })
    }

    /// Waits for the next job. Returns `None` once the queue is closed and empty.
    pub(crate) fn next(&self) -> Option<J> {
        let mut state = self.state.lock();
        loop {
            let job = state.jobs.pop_if(|_| true);
            if job.is_some() || state.is_closed {
                return job;
            }
            self.not_empty.wait(&mut state);
        }
    }

    /// Dequeues the next job without waiting, if there is one and it satisfies `fits`.
    pub(crate) fn next_if(&self, fits: impl FnOnce(&J) -> bool) -> Option<J> {
        self.state.lock().jobs.pop_if(fits)
    }

    /// Stops accepting jobs. Jobs that are already queued can still be dequeued.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.not_empty.notify_all();
    }
}

/// A handle to a queued job. Dropping it withdraws the job, unless the job has already been
/// dequeued.
pub(crate) struct QueuedJobHandle<'q, J> {
    queue: &'q JobQueue<J>,
    /// `None` once the job is known to have left the queue.
    number: Option<u64>,
}

impl<J> QueuedJobHandle<'_, J> {
    /// Removes the job from the queue. Returns `false` if it has already been dequeued.
    pub(crate) fn withdraw(&mut self) -> bool {
        // The job is dropped after the lock is released, because its body may be large.
        let job = self.number.take().and_then(|number| self.queue.state.lock().jobs.remove(number));
        job.is_some()
    }

    /// Gives up the ability to withdraw the job, so that dropping the handle has no effect.
    pub(crate) const fn detach(&mut self) {
        self.number = None;
    }
}

impl<J> Drop for QueuedJobHandle<'_, J> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// If abandoned writes stayed queued during a disk stall, memory use would exceed the budget.
    #[test]
    fn withdrawing_a_job_frees_its_memory_and_slot() {
        let queue = JobQueue::default();
        let body = Arc::new(());
        let mut slots: Vec<_> = (0..QUEUE_BATCHES_MAX)
            .map(|_| queue.push(Arc::clone(&body)).expect("a queue slot"))
            .collect();
        assert_eq!(queue.push(Arc::clone(&body)).err(), Some(EnqueueError::Full));
        assert!(slots[7].withdraw(), "the job should still be queued");
        slots.truncate(QUEUE_BATCHES_MAX / 2);
        assert_eq!(
            Arc::strong_count(&body),
            QUEUE_BATCHES_MAX / 2,
            "withdrawn jobs should be freed; the test itself holds one reference"
        );
        slots.push(queue.push(Arc::clone(&body)).expect("the queue should have capacity again"));
        assert!(queue.next().is_some());
        assert!(!slots[0].withdraw(), "the job was already dequeued");
    }

    #[test]
    fn closed_queue_drains_remaining_jobs() {
        let queue = JobQueue::default();
        let mut slot = queue.push(1).expect("a queue slot");
        queue.close();
        assert_eq!(queue.push(2).err(), Some(EnqueueError::Closed));
        assert_eq!((queue.next(), queue.next()), (Some(1), None));
        assert!(!slot.withdraw());
    }
}
