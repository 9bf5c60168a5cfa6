//! The committer's FIFO queue, which is bounded to provide backpressure. A caller that stops
//! waiting removes its job, which frees the job's memory.
//!
//! Each job is removed exactly once, either by the committer or by its caller. This guarantees that
//! a batch reported as *not applied* is never applied later.
//!
//! A *hold* briefly keeps the committer from taking the next job, while callers can still push
//! jobs. The committer starts a hold if it expects a follow-up batch that should join the next
//! group. The hold ends when its `CommitHold` is dropped, when `release` is called, or at its
//! deadline.

use std::{
    sync::{Arc, Weak},
    time::Instant,
};

use kvstore_storage::limits::QUEUE_BATCHES_MAX;
use kvstore_types::CommitHold;
use parking_lot::{Condvar, Mutex};

use crate::util::fifo::Fifo;

/// A job queue with a single consumer thread.
pub(crate) struct JobQueue<J> {
    state: Mutex<QueueState<J>>,
    not_empty: Condvar,
}

struct QueueState<J> {
    jobs: Fifo<J>,
    is_closed: bool,
    /// The time until which the committer takes no job, unless the queue is released earlier.
    held_until: Option<Instant>,
}

impl<J> Default for JobQueue<J> {
    fn default() -> Self {
        Self {
            state: Mutex::new(QueueState {
                jobs: Fifo::default(),
                is_closed: false,
                held_until: None,
            }),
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
        let is_held = state.held_until.is_some();
        drop(state);

        // During a hold, the committer takes no job. It wakes up when the hold ends.
        if !is_held {
            self.not_empty.notify_one();
        }
        Ok(QueuedJobHandle { queue: self, number: Some(number) })
    }

    /// Waits until any hold has ended, and then for the next job. Returns `None` once the queue is
    /// closed and empty.
    pub(crate) fn next(&self) -> Option<J> {
        let mut state = self.state.lock();
        while let Some(until) = state.held_until {
            if self.not_empty.wait_until(&mut state, until).timed_out() {
                state.held_until = None;
            }
        }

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

    /// Delays the next call of [`Self::next`] until the hold is dropped, but not beyond `until`.
    pub(crate) fn hold(self: &Arc<Self>, until: Instant) -> CommitHold
    where
        J: Send + 'static,
    {
        self.state.lock().held_until = Some(until);
        CommitHold::new(QueueHold { queue: Arc::downgrade(self), until })
    }

    /// Ends the current hold, if there is one.
    pub(crate) fn release(&self) {
        self.release_if(|_| true);
    }

    /// Ends the current hold if `is_selected` accepts its deadline.
    fn release_if(&self, is_selected: impl FnOnce(&mut Instant) -> bool) {
        let released = self.state.lock().held_until.take_if(is_selected);
        if released.is_some() {
            self.not_empty.notify_one();
        }
    }

    /// Stops accepting jobs. Jobs that are already queued can still be dequeued.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.not_empty.notify_all();
    }
}

struct QueueHold<J> {
    queue: Weak<JobQueue<J>>,
    /// Identifies the hold, so that dropping an expired hold does not end a later hold.
    until: Instant,
}

impl<J> Drop for QueueHold<J> {
    fn drop(&mut self) {
        if let Some(queue) = self.queue.upgrade() {
            queue.release_if(|until| *until == self.until);
        }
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
        let Some(number) = self.number.take() else { return false };

        // The job is dropped after the lock is released, because its body may be large.
        let job = self.queue.state.lock().jobs.remove(number);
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
    fn hold_ends_with_its_last_clone_or_its_time() {
        let queue = Arc::new(JobQueue::default());
        let is_held = || queue.state.lock().held_until.is_some();
        let later = Instant::now() + std::time::Duration::from_secs(3_600);
        let expired = queue.hold(Instant::now());
        queue.push(1).expect("a queue slot").detach();
        assert_eq!(queue.next(), Some(1));

        let first = queue.hold(later);
        let second = first.clone();
        queue.push(2).expect("a queue slot").detach();
        std::thread::scope(|scope| {
            let committer = scope.spawn(|| (queue.next(), queue.next_if(|_| true)));
            drop((expired, first));
            assert!(is_held());
            queue.push(3).expect("a queue slot").detach();
            drop(second);
            assert_eq!(committer.join().expect("no panic"), (Some(2), Some(3)));
        });

        let _hold = queue.hold(later);
        queue.release();
        assert!(!is_held());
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
