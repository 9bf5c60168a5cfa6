//! The committer's queue: bounded (backpressure), in the order of arrival. Whoever gives up takes its job out again, with the memory
//! that it holds.
//!
//! A job changes hands once: either the committer takes it, or the one who waits for it does. So a batch that was refused as *not
//! applied* is never applied later.

use kvstore_storage::limits::QUEUE_BATCHES_MAX;
use parking_lot::{Condvar, Mutex};

use crate::fifo::Fifo;

/// Jobs on their way to one thread.
pub(crate) struct Queue<J> {
    state: Mutex<JobQueue<J>>,
    not_empty: Condvar,
}

struct JobQueue<J> {
    jobs: Fifo<J>,
    is_closed: bool,
}

impl<J> Default for Queue<J> {
    fn default() -> Self {
        Self {
            state: Mutex::new(JobQueue { jobs: Fifo::default(), is_closed: false }),
            not_empty: Condvar::new(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueError {
    Full,
    Closed,
}

impl<J> Queue<J> {
    pub(crate) fn push(&self, job: J) -> Result<QueueSlot<'_, J>, EnqueueError> {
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
        Ok(QueueSlot { queue: self, number: Some(number) })
    }

    /// Waits for the next job. `None` once the queue is closed and empty.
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

    /// Takes the next job if it is there already and `fits`.
    pub(crate) fn next_if(&self, fits: impl FnOnce(&J) -> bool) -> Option<J> {
        self.state.lock().jobs.pop_if(fits)
    }

    /// Takes no more jobs. Those that wait are still given out.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.not_empty.notify_all();
    }
}

/// A job's place in the queue. The job leaves with it, unless its turn has come.
pub(crate) struct QueueSlot<'q, J> {
    queue: &'q Queue<J>,
    /// `None` once the job is known to have left.
    number: Option<u64>,
}

impl<J> QueueSlot<'_, J> {
    /// Takes the job out of the queue. `false` where its turn has come before.
    pub(crate) fn withdraw(&mut self) -> bool {
        // Freed after the lock is given back: a body may be large.
        let job = self.number.take().and_then(|number| self.queue.state.lock().jobs.remove(number));
        job.is_some()
    }

    /// Notes that the job's turn has come.
    pub(crate) const fn detach(&mut self) {
        self.number = None;
    }
}

impl<J> Drop for QueueSlot<'_, J> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// While a disk stood still, writes that had been given up stayed queued, and memory grew past the budget.
    #[test]
    fn withdrawing_a_job_frees_its_memory_and_slot() {
        let queue = Queue::default();
        let body = Arc::new(());
        let mut slots: Vec<_> = (0..QUEUE_BATCHES_MAX)
            .map(|_| queue.push(Arc::clone(&body)).expect("a place"))
            .collect();
        assert_eq!(queue.push(Arc::clone(&body)).err(), Some(EnqueueError::Full));
        assert!(slots[7].withdraw(), "it was still waiting");
        slots.truncate(QUEUE_BATCHES_MAX / 2);
        assert_eq!(
            Arc::strong_count(&body),
            QUEUE_BATCHES_MAX / 2,
            "all others are freed, and the test's own is left"
        );
        slots.push(queue.push(Arc::clone(&body)).expect("there is room again"));
        assert!(queue.next().is_some());
        assert!(!slots[0].withdraw(), "its turn had come");
    }

    #[test]
    fn closed_queue_drains_remaining_jobs() {
        let queue = Queue::default();
        let mut slot = queue.push(1).expect("a place");
        queue.close();
        assert_eq!(queue.push(2).err(), Some(EnqueueError::Closed));
        assert_eq!((queue.next(), queue.next()), (Some(1), None));
        assert!(!slot.withdraw());
    }
}
