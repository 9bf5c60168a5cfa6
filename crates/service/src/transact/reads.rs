//! Reads that take no locks, so they never wait for another client's commit.
//!
//! A view holds the entries of the keys that a read names. The parts of paged collections are read
//! on demand through the store's caches, and their heads are checked afterward. If a head has
//! changed, the read runs again on a snapshot, which cannot conflict. Only a store without
//! snapshots falls back to a transaction.

use std::{sync::Arc, time::Duration};

use kvstore_storage::RejectionReason;
use kvstore_types::{Consistency, Entry, Key, Projection, Revision, limits::READ_KEYS_MAX};
use tokio::{runtime::Handle, time::Instant};

use super::{
    concurrent_reads::read_concurrently,
    job::{ReadRequirement, TransactionSpec},
    manager::TransactionManager,
    threads::ReadPool,
    view::TransactionView,
    view_error::ViewError,
};
use crate::{
    Caller, Permission, Service, ServiceError, Session,
    limits::{COMBINED_STEPS_MAX, INLINE_READ_ATTEMPTS_MAX, TRANSACTION_WAIT_MS_MAX},
};

impl Session<'_> {
    /// Runs `read` until it has seen one consistent state. Without a `pool`, it starts on the async
    /// worker. The view is returned if further reads can use it.
    ///
    /// # Errors
    /// Fails if no thread becomes available in time, or if the store fails.
    pub async fn read_view<T: Send + 'static>(
        &self,
        mut view: Box<TransactionView>,
        mut pool: Option<ReadPool>,
        mut read: impl FnMut(&mut TransactionView) -> T + Send + 'static,
    ) -> Result<(T, Option<Box<TransactionView>>), ServiceError> {
        for attempt in 1.. {
            view.begin_read();
            let result;
            match pool {
                Some(pool) => {
                    (result, view, read) = Box::pin(self.read_on_thread(pool, view, read)).await?
                }
                None => result = read(&mut view),
            }
            if view.failure.take().is_some() {
                pool = Some(ReadPool::Parts);
                continue;
            }
            if view.validate_parts().await? {
                return Ok((result, Some(view)));
            }
            let keys = view.keys();
            if pool.is_some() || attempt >= INLINE_READ_ATTEMPTS_MAX || keys.len() > READ_KEYS_MAX {
                break;
            }
            // Only a local store has parts that can be read on an async worker.
            let Ok(entries) = self.store.read_many(&keys, Consistency::Stale).await else { break };
            view = self.view(view.caller, keys.len());
            view.insert_all(&keys, entries);
            view.allow_undeclared_reads(true);
        }
        let (caller, keys) = (Arc::clone(&view.caller), view.keys());
        drop(view);
        Ok((Box::pin(self.read_snapshot(caller, keys, u32::MAX, read)).await?, None))
    }

    /// Returns each key with its current revision, or with `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn revisions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<(Key, Option<Revision>)>, ServiceError> {
        keys.iter().try_for_each(|key| self.caller.check_key(Permission::Read, key))?;
        let keys: Vec<_> = keys.iter().map(|key| (key, Projection::Header)).collect();
        let mut revisions = Vec::with_capacity(keys.len());
        read_concurrently(&*self.store, &keys, Consistency::Linearizable, |key, entry| {
            revisions.push((key.clone(), entry.map(|entry| entry.header.revision)));
        })
        .await?;
        Ok(revisions)
    }

    /// Creates a read-only view. Each group of up to [`READ_KEYS_MAX`] keys is read from one
    /// consistent snapshot. Keys that the caller may not read are omitted.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn snapshot(
        &self,
        caller: &Arc<Caller>,
        keys: Vec<(Key, ReadRequirement)>,
        consistency: Consistency,
    ) -> Result<Box<TransactionView>, ServiceError> {
        debug_assert!(
            std::ptr::eq(self.caller, &**caller),
            "the view must belong to the session's caller"
        );
        if keys.len() < 2 {
            return self.view_key_by_key(caller, keys, consistency).await;
        }
        let (keys, _) = self.readable(keys);
        let mut view = self.view(Arc::clone(caller), keys.len());
        for keys in keys.chunks(READ_KEYS_MAX) {
            view.insert_all(keys, self.store.read_many(keys, consistency).await?);
        }
        view.allow_undeclared_reads(!keys.is_empty());
        Ok(view)
    }

    /// Creates a read-only view by reading each key separately. Use it if the values are too large
    /// for one consistent read.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn view_key_by_key(
        &self,
        caller: &Arc<Caller>,
        keys: Vec<(Key, ReadRequirement)>,
        consistency: Consistency,
    ) -> Result<Box<TransactionView>, ServiceError> {
        let (keys, projection) = self.readable(keys);
        let mut view = self.view(Arc::clone(caller), keys.len());
        for key in &keys {
            match self.store.read(key, projection, consistency).await {
                Ok(entry) => view.insert(key, entry),
                Err(error) => {
                    drop(view);
                    return Err(self.classify_read_error(error.into(), &keys).await);
                }
            }
        }
        view.allow_undeclared_reads(!keys.is_empty());
        Ok(view)
    }

    /// Returns the distinct keys that the caller may read, and the projection that satisfies all of
    /// them.
    fn readable(&self, keys: Vec<(Key, ReadRequirement)>) -> (Vec<Key>, Projection) {
        let projection = if keys.iter().any(|(_, need)| *need == ReadRequirement::Value) {
            Projection::Full
        } else {
            Projection::Header
        };
        let mut keys: Vec<Key> =
            keys.into_iter().map(|(key, _)| key).filter(|key| self.caller.may_read(key)).collect();
        keys.sort_unstable();
        keys.dedup();
        (keys, projection)
    }
}

impl Service {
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
        let mut view = self.view(Arc::clone(Caller::unrestricted()), 1);
        view.insert(&head.key.clone(), Some(head));
        view.allow_undeclared_reads(true);
        let (result, mut view, _) = self.read_on_thread(ReadPool::Parts, view, read).await?;
        Ok(view.validate_parts().await?.then_some(result).transpose()?)
    }

    /// Repeats a read whose keys have changed. `retries` only applies to a store without snapshots.
    pub(crate) async fn read_snapshot<T: Send + 'static>(
        &self,
        caller: Arc<Caller>,
        keys: Vec<Key>,
        retries: u32,
        mut read: impl FnMut(&mut TransactionView) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        if let Some(view) = self.snapshot_view(Arc::clone(&caller), &keys).await? {
            return Ok(self.read_on_thread(ReadPool::Parts, view, read).await?.0);
        }
        // With the maximum number of steps, it is not combined with other transactions.
        let spec = TransactionSpec {
            caller,
            keys: keys.into_iter().map(|key| (key, ReadRequirement::Value)).collect(),
            steps: COMBINED_STEPS_MAX,
            may_block: true,
            retries,
            is_divisible: false,
            is_pipeline: false,
        };
        let read = move |view: &mut TransactionView| view.require_thread().map(|()| read(view));
        let result = TransactionManager::new(self.clone()).run(spec, true, read).await?;
        result.ok_or(RejectionReason::Contention)?
    }

    /// Creates a view that reads from a snapshot, if the store provides one. It needs a thread.
    pub(super) async fn snapshot_view(
        &self,
        caller: Arc<Caller>,
        keys: &[Key],
    ) -> Result<Option<Box<TransactionView>>, ServiceError> {
        let Some(snapshot) = self.store.snapshot().await? else { return Ok(None) };
        let mut view = self.view(caller, keys.len());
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

    async fn read_on_thread<
        T: Send + 'static,
        F: FnMut(&mut TransactionView) -> T + Send + 'static,
    >(
        &self,
        pool: ReadPool,
        mut view: Box<TransactionView>,
        mut read: F,
    ) -> Result<(T, Box<TransactionView>, F), ServiceError> {
        let threads = &self.transactions.threads;
        let pool = match pool {
            ReadPool::Heavy => &threads.heavy_reads,
            ReadPool::Listing => &threads.listings,
            ReadPool::Parts => &threads.part_reads,
        };
        let thread =
            pool.acquire(Instant::now() + Duration::from_millis(TRANSACTION_WAIT_MS_MAX)).await?;
        view.runtime = Some(Handle::current());
        let (result, mut view, read) = thread.run(move || (read(&mut view), view, read)).await?;
        view.runtime = None;
        view.failure.take().map_or(Ok((result, view, read)), Err)
    }
}
