//! The queue of disk reads that wait for a reader thread. It uses *adaptive LIFO*: reads are served
//! in order until callers start to time out. Newer reads then go first, because the oldest read
//! would probably be abandoned before it completes.

use crate::util::fifo::Fifo;

/// A read job. It returns the number of bytes that it loaded.
pub(super) type ReadJob = Box<dyn FnOnce() -> u64 + Send>;

/// How many reads are served newest first for each abandoned read.
const LIFO_READS_PER_ABANDONED: usize = 4;
/// In LIFO mode, one in this many reads is still taken from the front of the queue, so that a
/// patient caller does not starve.
const FIFO_INTERVAL: usize = 16;

#[derive(Default)]
pub(super) struct ReadQueue {
    jobs: Fifo<ReadJob>,
    /// How many more reads to serve newest first.
    lifo_reads: usize,
    /// Counts the dequeue attempts modulo [`FIFO_INTERVAL`].
    dequeue_count: usize,
}

impl ReadQueue {
    /// Queues a read and returns the number with which it can be abandoned.
    pub(super) fn push(&mut self, job: ReadJob) -> u64 {
        self.jobs.push(job)
    }

    /// Dequeues the oldest read, or the newest read in LIFO mode.
    pub(super) fn next(&mut self) -> Option<ReadJob> {
        self.dequeue_count = (self.dequeue_count + 1) % FIFO_INTERVAL;
        let is_turn_of_oldest = self.dequeue_count == 0;
        let is_lifo = self.lifo_reads > 0 && !is_turn_of_oldest;

        self.lifo_reads = self.lifo_reads.saturating_sub(1);
        if is_lifo { self.jobs.pop_newest() } else { self.jobs.pop_if(|_| true) }
    }

    /// Removes a read whose caller has stopped waiting, unless it has already started. An abandoned
    /// read is a sign of overload, so the next few reads are served newest first.
    pub(super) fn abandon(&mut self, number: u64) -> Option<ReadJob> {
        let job = self.jobs.remove(number);
        self.lifo_reads = (self.lifo_reads + LIFO_READS_PER_ABANDONED).min(self.jobs.len());
        job
    }

    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}
