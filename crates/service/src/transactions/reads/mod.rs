//! Reads that take no locks, so they never wait for another client's commit. A read is a closure on
//! a view. A caller takes these steps:
//!
//! 1. `Service::view` creates an empty view, and `load_view` reads the named keys into it.
//! 2. `read_inline` runs the closure on the async worker, which must not block.
//! 3. If that returns `Unfinished`, `finish_read` runs the closure on a blocking thread.
//!
//! The parts of a collection are read on demand, so `validate_read` checks afterward that their head
//! is unchanged. If it has changed, the closure runs again, and only its last result counts.

mod load_view;
mod on_thread;

use std::sync::Arc;

use kvstore_structures::{AwaitedPart, ReadBarrier, ServiceError, TransactionView};
use kvstore_types::{Consistency, limits::READ_KEYS_MAX};

use self::on_thread::read_on_thread;
use crate::{
    Session,
    limits::{INLINE_READ_ATTEMPTS_MAX, UNLIMITED_RETRIES},
    scheduler::threads::ReadPool,
};

/// How an attempt to read on an async worker ended.
pub enum InlineRead<T> {
    Finished(T),
    /// The read must continue with [`Session::finish_read`].
    Unfinished(ReadObstacle),
}

#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum ReadObstacle {
    NeedsThread(ReadPool),
    /// A collection keeps changing during the read.
    Conflict,
}

impl Session<'_> {
    /// Runs `read` on the async worker. This finishes without waiting if the data is in memory.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn read_inline<T>(
        &self,
        view: &mut TransactionView,
        mut read: impl FnMut(&mut TransactionView) -> T,
    ) -> Result<InlineRead<T>, ServiceError> {
        let mut conflicts = 0;
        loop {
            view.begin_read();
            let result = read(view);

            // A read is interrupted if it needs data that is not in memory. `fetch_awaited_part`
            // declines after `AWAITED_PARTS_MAX` parts, which limits these repetitions.
            let was_interrupted = view.take_interruption().is_some();
            if was_interrupted {
                drop(result);
                match Box::pin(view.fetch_awaited_part()).await? {
                    AwaitedPart::Fetched => continue,
                    AwaitedPart::NeedsThread => {
                        let obstacle = ReadObstacle::NeedsThread(ReadPool::Parts);
                        return Ok(InlineRead::Unfinished(obstacle));
                    }
                }
            }

            let is_consistent = view.validate_read().await?;
            if is_consistent {
                return Ok(InlineRead::Finished(result));
            }

            conflicts += 1;
            if conflicts >= INLINE_READ_ATTEMPTS_MAX || !self.try_reload(view).await {
                return Ok(InlineRead::Unfinished(ReadObstacle::Conflict));
            }
        }
    }

    /// Replaces a view whose heads have changed, if one local read can fetch all of its keys.
    /// Returns whether it did. This spares the readers of a busy leaderboard a snapshot.
    async fn try_reload(&self, view: &mut TransactionView) -> bool {
        let keys = view.keys();
        if keys.len() > READ_KEYS_MAX || !view.reads_locally() {
            return false;
        }

        // This node's data is at least as recent as the data that the first attempt has seen.
        let Ok(entries) = self.store.read_many(&keys, Consistency::Stale).await else {
            return false;
        };

        *view = self.view(view.shared_caller(), keys.len());
        view.insert_all(&keys, entries);
        view.allow_undeclared_reads(ReadBarrier::Passed);
        true
    }

    /// Runs `read` on a thread until it has seen one consistent state. The view is returned if
    /// further reads can use it.
    ///
    /// # Errors
    /// Fails if no thread becomes available in time, or if the store fails.
    pub async fn finish_read<T: Send + 'static>(
        &self,
        mut view: Box<TransactionView>,
        obstacle: ReadObstacle,
        mut read: impl FnMut(&mut TransactionView) -> T + Send + 'static,
    ) -> Result<(T, Option<Box<TransactionView>>), ServiceError> {
        if let ReadObstacle::NeedsThread(pool) = obstacle {
            let thread = self.read_thread(pool).await?;
            let mut finished = read_on_thread(thread, view, read).await?;
            if finished.view.validate_read().await? {
                return Ok((finished.result, Some(finished.view)));
            }
            view = finished.view;
            read = finished.read;
        }

        // A head has changed during the read, so repeat the read on a snapshot.
        let caller = Arc::clone(view.shared_caller());
        let keys = view.keys();
        drop(view);

        let result = Box::pin(self.read_snapshot(caller, keys, UNLIMITED_RETRIES, read)).await?;
        Ok((result, None))
    }
}
