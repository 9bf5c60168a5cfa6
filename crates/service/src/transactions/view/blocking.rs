//! Lets a transaction's synchronous closure wait for the store.
//!
//! On a blocking thread, the view has a `runtime` and blocks on it. On an async worker, a wait
//! *interrupts* the transaction, which is rolled back and runs again on a thread.

use kvstore_storage::{RejectionReason, StoreError};
use tokio::runtime::Handle;

use super::TransactionView;
use crate::{ServiceError, ViewError, transactions::next_step::AttemptOutcome};

impl TransactionView {
    /// Call this before work that may be slow or may block.
    ///
    /// # Errors
    /// Fails on an async worker. The transaction is then rolled back and runs again on a thread.
    pub fn require_thread(&mut self) -> Result<(), ViewError> {
        // An empty read has no effect on a thread, and it interrupts a job on an async worker.
        self.block_on_read(async { Ok(()) })
    }

    /// Sends a message to the other cluster nodes, if there are any, and returns their responses.
    ///
    /// # Errors
    /// Fails like [`Self::require_thread`].
    pub fn broadcast(
        &mut self,
        body: impl FnOnce() -> bytes::Bytes,
    ) -> Result<Vec<bytes::Bytes>, ViewError> {
        let Some(cluster) = self.resources.store.cluster() else { return Ok(Vec::new()) };
        block_on(&self.runtime, &mut self.interruption, async {
            Ok(cluster.broadcast(body()).await)
        })
    }

    /// Returns whether the current attempt will be discarded, so that further work is wasted.
    #[must_use]
    pub const fn is_interrupted(&self) -> bool {
        self.interruption.is_some()
    }

    /// Lets the caller report its own error for a read that failed for lack of memory. The caller
    /// must roll back the command that made the read.
    pub fn take_memory_failure(&mut self) {
        if let Some(AttemptOutcome::Failed(error)) = &self.interruption
            && error.reason() == Some(RejectionReason::MemoryFull)
        {
            self.interruption = None;
        }
    }

    pub(super) fn block_on_read<T>(
        &mut self,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, ViewError> {
        block_on(&self.runtime, &mut self.interruption, read)
    }
}

/// Waits for a read if the view is on a thread. Any failure is also recorded as the view's
/// interruption, so that the job cannot commit by ignoring it.
pub(super) fn block_on<T>(
    runtime: &Option<Handle>,
    interruption: &mut Option<AttemptOutcome>,
    read: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, ViewError> {
    let Some(runtime) = runtime else {
        *interruption = Some(AttemptOutcome::NeedsThread);
        return Err(ViewError::Interrupted);
    };

    runtime.block_on(read).map_err(|error| {
        let error = ServiceError::from(error);
        *interruption = Some(AttemptOutcome::Failed(error.clone()));
        error.into()
    })
}
