//! Runs reads that take no locks on a blocking thread, where they can wait for the store.

use std::sync::Arc;

use kvstore_storage::{RejectionReason, StoreSnapshot};
use kvstore_structures::{
    Caller, Interruption, ReadBarrier, ServiceError, TransactionView, ViewError,
};
use kvstore_types::{Entry, Key};
use tokio::{runtime::Handle, time::Instant};

use crate::{
    Service,
    scheduler::{
        spec::TransactionSpec,
        threads::{ReadPool, ThreadPermit},
        transaction::SchedulingMode,
    },
};

impl Service {
    /// Reads the parts of a collection. Returns `None` if its head has changed in the meantime.
    pub(crate) async fn read_parts_of<T: Send + 'static>(
        &self,
        head: Entry,
        read: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<Option<T>, ServiceError> {
        let mut view = Box::new(self.view(Caller::unrestricted(), 1));
        view.insert(&head.key.clone(), Some(head));
        // `Passed` means that further reads need not wait for this node to catch up.
        view.allow_undeclared_reads(ReadBarrier::Passed);

        let thread = self.read_thread(ReadPool::Parts).await?;
        let mut finished = read_on_thread(thread, view, read).await?;
        if !finished.view.validate_read().await? {
            return Ok(None);
        }
        Ok(Some(finished.result?))
    }

    /// Repeats a read whose keys have changed, on a snapshot. It runs as a transaction with up to
    /// `retries` retries instead if the store has no snapshots, or if the read needs a commit
    /// because it calls `fence_earlier_writes`.
    pub(crate) async fn read_snapshot<T: Send + 'static>(
        &self,
        caller: Arc<Caller>,
        keys: Vec<Key>,
        retries: u32,
        mut read: impl FnMut(&mut TransactionView) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let thread = self.read_thread(ReadPool::Parts).await?;
        if let Some(view) = self.scheduler.views.snapshot_view(&caller, &keys).await? {
            let finished = read_on_thread(thread, view, read).await?;
            if !finished.view.needs_commit() {
                return Ok(finished.result);
            }
            read = finished.read;
        } else {
            drop(thread);
        }

        let spec = TransactionSpec { retries, ..TransactionSpec::new(caller, keys) };
        let result =
            self.scheduler.run(spec, SchedulingMode::Alone, move |view| Ok(read(view))).await?;
        result.ok_or(RejectionReason::Contention)?
    }

    /// Reads the collection of `head` from the snapshot that `head` is from. This blocks, so the caller
    /// must be on a thread.
    pub(crate) fn read_blocking<T>(
        &self,
        snapshot: &Arc<dyn StoreSnapshot>,
        head: &Entry,
        read: impl FnOnce(&mut TransactionView) -> Result<T, ViewError>,
    ) -> Result<SnapshotRead<T>, ServiceError> {
        let mut view = self.scheduler.views.view_of(snapshot);
        if head.value.is_some() {
            view.insert(&head.key, Some(head.clone()));
        } else {
            view.advance_time(head.header.updated_at);
        }
        view.begin_read();
        view.set_runtime(Some(Handle::current()));

        let result = read(&mut view);
        if let Some(Interruption::ReadFailed(error)) = view.take_interruption() {
            return Err(error);
        }
        Ok(SnapshotRead { result: result?, needs_commit: view.needs_commit() })
    }

    pub(crate) async fn read_thread(&self, pool: ReadPool) -> Result<ThreadPermit, ServiceError> {
        let threads = &self.scheduler.state.threads;
        let pool = match pool {
            ReadPool::Heavy => &threads.heavy_reads,
            ReadPool::Listing => &threads.listings,
            ReadPool::Parts => &threads.part_reads,
            ReadPool::OtherNodes => &threads.node_requests,
        };
        pool.acquire(Instant::now() + self.limits().time.lock_wait).await
    }
}

/// The result of [`Service::read_blocking`].
pub(crate) struct SnapshotRead<T> {
    pub(crate) result: T,
    /// Whether the read has met an expired field, and only a transaction can confirm that expiry.
    pub(crate) needs_commit: bool,
}

/// The result of a read on a thread, with the view and the closure that were moved there.
pub(super) struct FinishedRead<T, F> {
    pub(crate) result: T,
    pub(crate) view: Box<TransactionView>,
    pub(crate) read: F,
}

pub(super) async fn read_on_thread<
    T: Send + 'static,
    F: FnMut(&mut TransactionView) -> T + Send + 'static,
>(
    thread: ThreadPermit,
    mut view: Box<TransactionView>,
    mut read: F,
) -> Result<FinishedRead<T, F>, ServiceError> {
    view.begin_read();
    view.set_runtime(Some(Handle::current()));

    let running = thread.run(move || {
        let result = read(&mut view);
        FinishedRead { result, view, read }
    });
    let mut finished = running.await?;

    finished.view.set_runtime(None);
    // The view records why its read was interrupted. Only a failure replaces the result.
    match finished.view.take_interruption() {
        Some(Interruption::ReadFailed(error)) => Err(error),
        _ => Ok(finished),
    }
}
