//! Reads that take no locks, so they never wait for another client's commit.
//!
//! A *view* (`TransactionView`) holds the entries that a read uses. The keys that the read names in
//! advance are *declared*, and any other key is fetched on demand.
//!
//! A large collection is *paged*: its *head* is the entry under its key, and its *parts* are the
//! hidden entries that hold its elements. Parts are read on demand through the store's caches, so
//! they may be newer than the head in the view. `validate_parts` therefore checks afterward that
//! the heads are unchanged. If a head has changed, the read runs again on a snapshot, which cannot
//! conflict. A transaction is the last resort (see `read_snapshot`).
//!
//! In a cluster, a linearizable read first waits until this node has applied all acknowledged
//! writes, which is called the *read barrier*. Passing `has_read` to `allow_undeclared_reads` tells
//! the view that such a read has finished, so that later reads use this node's data at once.
//!
//! A caller takes these steps:
//!
//! 1. `Service::view` creates an empty view, and `load_view` reads the named keys into it.
//! 2. `read_inline` runs the read's closure on the async worker, which must not block.
//! 3. If that returns `Unfinished`, `finish_read` runs the closure on a blocking thread.
//!
//! The closure can run several times, and only its last result counts.

use std::sync::Arc;

use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{Consistency, Entry, Key, Projection, Revision, limits::READ_KEYS_MAX};
use smallvec::SmallVec;
use tokio::{runtime::Handle, time::Instant};

use super::{
    concurrent_reads::read_concurrently,
    job::{DeclaredKeys, ReadRequirement, TransactionSpec},
    manager::TransactionManager,
    next_step::{AttemptOutcome, JobMode},
    threads::{ReadPool, ThreadPermit},
    view::{TransactionView, ViewResources},
    view_error::ViewError,
};
use crate::{Caller, Permission, Service, ServiceError, Session, limits::INLINE_READ_ATTEMPTS_MAX};

/// Lets a transaction retry until its deadline.
const UNLIMITED_RETRIES: u32 = u32::MAX;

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
            let was_interrupted = view.interruption.take().is_some();
            if was_interrupted {
                drop(result);
                let has_fetched_part = Box::pin(view.fetch_awaited_part()).await?;
                if has_fetched_part {
                    continue;
                }
                return Ok(InlineRead::Unfinished(ReadObstacle::NeedsThread(ReadPool::Parts)));
            }

            let is_consistent = view.validate_parts().await?;
            if is_consistent {
                return Ok(InlineRead::Finished(result));
            }

            conflicts += 1;
            let is_reloaded =
                conflicts < INLINE_READ_ATTEMPTS_MAX && self.reload_if_cheap(view).await;
            if !is_reloaded {
                return Ok(InlineRead::Unfinished(ReadObstacle::Conflict));
            }
        }
    }

    /// Replaces a view whose heads have changed, if one local read can fetch all of its keys.
    /// Returns whether it did.
    async fn reload_if_cheap(&self, view: &mut TransactionView) -> bool {
        let keys = view.keys();
        if keys.len() > READ_KEYS_MAX || !view.reads_locally() {
            return false;
        }
        let Ok(entries) = self.store.read_many(&keys, Consistency::Stale).await else {
            return false;
        };

        *view = self.view(&view.caller, keys.len());
        view.insert_all(&keys, entries);
        // A stale read is enough here, because this node's data is at least as recent as the data
        // that the first attempt has seen.
        let has_read = true;
        view.allow_undeclared_reads(has_read);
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
            if finished.view.validate_parts().await? {
                return Ok((finished.result, Some(finished.view)));
            }
            view = finished.view;
            read = finished.read;
        }

        // A head has changed during the read, so repeat the read on a snapshot.
        let caller = Arc::clone(&view.caller);
        let keys = view.keys();
        drop(view);

        let result = Box::pin(self.read_snapshot(caller, keys, UNLIMITED_RETRIES, read)).await?;
        Ok((result, None))
    }

    /// Returns each key with its current revision, or with `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn revisions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<(Key, Option<Revision>)>, ServiceError> {
        for key in keys {
            self.caller.check_key(Permission::Read, key)?;
        }

        let keys: Vec<_> = keys.iter().map(|key| (key, Projection::Header)).collect();
        let mut revisions = Vec::with_capacity(keys.len());
        read_concurrently(&*self.store, &keys, Consistency::Linearizable, |key, entry| {
            revisions.push((key.clone(), entry.map(|entry| entry.header.revision)));
        })
        .await?;
        Ok(revisions)
    }

    /// Fills an empty view for a read. Each chunk of up to [`READ_KEYS_MAX`] keys comes from one
    /// snapshot. If their values are too large for that and `may_split` is set, the keys are read
    /// separately. Keys that the caller may not read are omitted.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn load_view(
        &self,
        view: &mut TransactionView,
        keys: DeclaredKeys,
        consistency: Consistency,
        may_split: bool,
    ) -> Result<(), ServiceError> {
        assert!(std::ptr::eq(self.caller, &*view.caller), "the view has another caller");

        let needs_values = keys.iter().any(|(_, need)| *need >= ReadRequirement::Bytes);
        let projection = if needs_values { Projection::Full } else { Projection::Header };
        let mut distinct = SmallVec::<[Key; 1]>::with_capacity(keys.len());
        for (key, _) in keys {
            let is_new = self.caller.may_read(&key) && view.declare(&key);
            if is_new {
                distinct.push(key);
            }
        }

        // A single key needs no snapshot.
        let mut reads_separately = distinct.len() == 1;
        if !reads_separately {
            match self.load_chunks(view, &distinct, consistency).await {
                Err(StoreError::TooLarge { .. }) if may_split => {
                    *view = self.view(&view.caller, distinct.len());
                    reads_separately = true;
                }
                result => result?,
            }
        }

        if reads_separately {
            for key in &distinct {
                match self.store.start_read(key, projection, consistency).await {
                    Ok(entry) => view.insert(key, entry),
                    Err(error) => {
                        // Release the values that were read.
                        *view = self.view(&view.caller, 0);
                        return Err(
                            Box::pin(self.classify_read_error(error.into(), &distinct)).await
                        );
                    }
                }
            }
        }

        // Reading any key above has already waited for the read barrier.
        let has_read = !distinct.is_empty();
        view.allow_undeclared_reads(has_read);
        Ok(())
    }

    /// Reads keys into the view, with one snapshot for each chunk.
    async fn load_chunks(
        &self,
        view: &mut TransactionView,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<(), StoreError> {
        for chunk in keys.chunks(READ_KEYS_MAX) {
            let entries = self.store.read_many(chunk, consistency).await?;
            view.insert_all(chunk, entries);
        }
        Ok(())
    }
}

impl Service {
    /// Creates an empty view with capacity for this number of keys.
    #[must_use]
    #[inline(always)]
    pub fn view(&self, caller: &Arc<Caller>, keys: usize) -> TransactionView {
        let limits = self.limits();
        let resources = ViewResources {
            store: Arc::clone(&self.store),
            budget: self.budget().clone(),
            value_bytes_max: limits.value_bytes_max,
            written_bytes_max: limits.body_bytes_max.max(limits.value_bytes_max),
            collections: self.collections,
            shared_pages: Arc::clone(&self.shared_pages),
            time_limits: limits.time,
        };
        TransactionView::new(resources, Arc::clone(caller), self.store_clock(), keys)
    }

    /// Returns whether a read of several keys never sees part of a commit.
    #[must_use]
    pub fn has_common_snapshot(&self) -> bool {
        self.store.capabilities().common_snapshot
    }

    /// Reads the parts of a collection. Returns `None` if its head has changed in the meantime.
    pub(crate) async fn read_parts_of<T: Send + 'static>(
        &self,
        head: Entry,
        read: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<Option<T>, ServiceError> {
        let mut view = Box::new(self.view(Caller::unrestricted(), 1));
        view.insert(&head.key.clone(), Some(head));
        let has_read = true;
        view.allow_undeclared_reads(has_read);

        let thread = self.read_thread(ReadPool::Parts).await?;
        let mut finished = read_on_thread(thread, view, read).await?;
        if !finished.view.validate_parts().await? {
            return Ok(None);
        }
        Ok(Some(finished.result?))
    }

    /// Repeats a read whose keys have changed, on a snapshot if possible. The read runs as a
    /// transaction with up to `retries` retries in two cases:
    ///
    /// - The store has no snapshots, so only a transaction can keep the keys from changing.
    /// - The read calls `fence_earlier_writes`, which rewrites a key so that transactions that have
    ///   read the key earlier conflict. That needs a commit, so on a snapshot the call only adds
    ///   the key to `torn`, the view's list of keys without a consistent result.
    pub(crate) async fn read_snapshot<T: Send + 'static>(
        &self,
        caller: Arc<Caller>,
        keys: Vec<Key>,
        retries: u32,
        mut read: impl FnMut(&mut TransactionView) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let thread = self.read_thread(ReadPool::Parts).await?;
        if let Some(view) = self.snapshot_view(&caller, &keys).await? {
            let finished = read_on_thread(thread, view, read).await?;
            if finished.view.torn.is_empty() {
                return Ok(finished.result);
            }
            read = finished.read;
        } else {
            drop(thread);
        }

        let spec = TransactionSpec { retries, ..TransactionSpec::new(caller, keys) };
        let manager = TransactionManager::new(self.clone());
        let result = manager.run(spec, JobMode::Alone, move |view| Ok(read(view))).await?;
        result.ok_or(RejectionReason::Contention)?
    }

    /// Creates a view that reads from a snapshot, if the store provides one. Acquire a thread
    /// first, because a database ends a snapshot that is idle while it waits for a thread.
    pub(super) async fn snapshot_view(
        &self,
        caller: &Arc<Caller>,
        keys: &[Key],
    ) -> Result<Option<Box<TransactionView>>, ServiceError> {
        let Some(snapshot) = self.store.snapshot().await? else { return Ok(None) };
        let mut view = Box::new(self.view(caller, keys.len()));

        for keys in keys.chunks(READ_KEYS_MAX) {
            match snapshot.read_many(keys).await.map_err(ServiceError::from) {
                // These keys are read one at a time when they are used.
                Err(error) if error.is_too_large_to_read() => {}
                entries => view.insert_all(keys, entries?),
            }
        }

        view.snapshot = Some(snapshot);
        Ok(Some(view))
    }

    async fn read_thread(&self, pool: ReadPool) -> Result<ThreadPermit, ServiceError> {
        let threads = &self.transactions.threads;
        let pool = match pool {
            ReadPool::Heavy => &threads.heavy_reads,
            ReadPool::Listing => &threads.listings,
            ReadPool::Parts => &threads.part_reads,
        };
        pool.acquire(Instant::now() + self.limits().time.lock_wait).await
    }
}

/// The result of a read on a thread, with the view and the closure that were moved there.
struct FinishedRead<T, F> {
    result: T,
    view: Box<TransactionView>,
    read: F,
}

async fn read_on_thread<T: Send + 'static, F: FnMut(&mut TransactionView) -> T + Send + 'static>(
    thread: ThreadPermit,
    mut view: Box<TransactionView>,
    mut read: F,
) -> Result<FinishedRead<T, F>, ServiceError> {
    view.begin_read();
    view.runtime = Some(Handle::current());

    let running = thread.run(move || {
        let result = read(&mut view);
        FinishedRead { result, view, read }
    });
    let mut finished = running.await?;

    finished.view.runtime = None;
    match finished.view.interruption.take() {
        Some(AttemptOutcome::Failed(error)) => Err(error),
        _ => Ok(finished),
    }
}
