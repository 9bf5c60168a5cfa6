//! Thread pools for work that must not run on an async worker. Each kind of work has a separate
//! limit, so that slow scripts, for example, cannot delay listings or large reads.

use std::{num::NonZero, sync::Arc};

use kvstore_storage::RejectionReason;
use kvstore_structures::ServiceError;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use crate::limits::{HEAVY_READ_THREADS_MIN, TRANSACTION_THREADS};

/// Selects the thread pool for a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadPool {
    /// A short computation on large values that have already been read.
    Heavy,
    /// A read that can take a long time, for example because it lists keys.
    Listing,
    /// A read that waits for the parts of collections.
    Parts,
    /// A command that waits for the replies of other nodes.
    OtherNodes,
}

pub(crate) struct ThreadPools {
    /// The pool for transactions that may block, such as scripts.
    pub(super) blocking: ThreadPool,
    /// The pool for other transactions on large values.
    pub(super) heavy_writes: ThreadPool,
    pub(crate) heavy_reads: ThreadPool,
    pub(crate) listings: ThreadPool,
    pub(crate) part_reads: ThreadPool,
    pub(crate) node_requests: ThreadPool,
}

impl Default for ThreadPools {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self {
            blocking: ThreadPool::for_writes(TRANSACTION_THREADS),
            heavy_writes: ThreadPool::for_writes(TRANSACTION_THREADS),
            // These reads only use the CPU. More threads would not finish sooner, and each one
            // needs memory.
            heavy_reads: ThreadPool::for_reads(cores.max(HEAVY_READ_THREADS_MIN)),
            part_reads: ThreadPool::for_reads(TRANSACTION_THREADS),
            node_requests: ThreadPool::for_reads(TRANSACTION_THREADS),
            listings: ThreadPool::for_reads(TRANSACTION_THREADS),
        }
    }
}

pub(crate) struct ThreadPool {
    permits: Arc<Semaphore>,
    on_timeout: RejectionReason,
}

impl ThreadPool {
    fn for_writes(threads: usize) -> Self {
        let permits = Arc::new(Semaphore::new(threads));
        Self { permits, on_timeout: RejectionReason::WriteQueueTimeout }
    }

    fn for_reads(threads: usize) -> Self {
        let permits = Arc::new(Semaphore::new(threads));
        Self { permits, on_timeout: RejectionReason::ReadQueueFull }
    }

    /// Makes every present and later wait for a thread fail.
    pub(super) fn close(&self) {
        self.permits.close();
    }

    /// Waits for a free thread, and fails if none is available by `deadline`.
    pub(crate) async fn acquire(&self, deadline: Instant) -> Result<ThreadPermit, ServiceError> {
        match timeout_at(deadline, Arc::clone(&self.permits).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(ThreadPermit(permit)),
            // The deadline has passed, or the pool is closed.
            _ => Err(self.on_timeout.into()),
        }
    }
}

pub(crate) struct ThreadPermit(OwnedSemaphorePermit);

impl ThreadPermit {
    /// The thread counts against its pool until the work ends, even if this future is dropped
    /// earlier.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let Self(permit) = self;
        let running = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        Ok(running.await.map_err(|error| RejectionReason::StoreFailed.caused_by(error))?)
    }
}
