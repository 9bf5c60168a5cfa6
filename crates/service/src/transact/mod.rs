//! Transactions with optimistic concurrency control.
//!
//! A closure runs on a `TransactionView` of the entries, and its writes are committed as one batch.
//! For each key that the closure read, the batch has a condition that the key still has the same
//! revision or still does not exist. This is serializable on every backend and needs no special
//! support from batch evaluation, the log, or Raft.

mod group;
mod job;
mod key_locks;
mod manager;
mod slot;
pub(crate) mod state;
#[cfg(test)]
mod tests;
mod threads;
mod undo_log;
mod view;
mod view_error;

use std::{sync::Arc, time::Duration};

use kvstore_storage::{RejectionReason, ReservedRead};
use kvstore_types::{
    Consistency, Entry, Item, Key, Mutation, Patch, Projection, Value, WriteBatch,
    limits::{READ_KEYS_MAX, TRANSACTION_KEYS_MAX},
};
use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{Instant, timeout_at},
};

use self::job::{TransactionJob, TransactionWork};
pub use self::{
    job::{ReadRequirement, TransactionSpec},
    manager::TransactionManager,
    slot::TransactionValue,
    threads::ReadPool,
    view::TransactionView,
    view_error::ViewError,
};
use crate::{
    BatchOutcome, Caller, Channel, Permission, Service, ServiceError, Session,
    limits::{COMBINED_STEPS_MAX, TRANSACTION_WAIT_MS_MAX},
    messages,
};

/// How often an overdue transaction checks whether it has returned to the lock queue, where it can
/// be withdrawn.
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Session<'_> {
    /// Runs a closure as a transaction, retries it after each conflict, and returns when its writes
    /// are durable. If the closure fails, its writes are rolled back. Returns `None` if the retries
    /// are exhausted, in which case nothing was applied.
    ///
    /// # Errors
    /// Fails if the transaction has too many keys or times out, or if the store fails.
    pub async fn transact<T: Send + 'static, E: Send + 'static>(
        &self,
        transactions: &TransactionManager,
        transaction: TransactionSpec,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> Result<Option<Result<T, E>>, ViewError> {
        debug_assert!(
            std::ptr::eq(self.caller, &*transaction.caller),
            "the transaction must belong to the session's caller"
        );
        if transaction.keys.len() > TRANSACTION_KEYS_MAX {
            return Err(ViewError::TooManyKeys);
        }
        let mut transaction = transaction;
        // A caller must not be able to lock or prefetch keys that it cannot access.
        transaction.keys.retain(|(key, _)| {
            self.caller.may_read(key) || self.caller.check_key(Permission::Write, key).is_ok()
        });
        transactions.run(transaction, false, closure).await
    }

    /// Runs a read on a blocking thread, where it can also list keys.
    ///
    /// # Errors
    /// Fails if no thread becomes available in time.
    pub async fn read_on_thread<T: Send + 'static>(
        &self,
        transactions: &TransactionManager,
        pool: ReadPool,
        mut view: TransactionView,
        read: impl FnOnce(TransactionView) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let pool = match pool {
            ReadPool::Heavy => &transactions.resources.state.threads.heavy_reads,
            ReadPool::Listing => &transactions.resources.state.threads.listings,
        };
        let thread =
            pool.acquire(Instant::now() + Duration::from_millis(TRANSACTION_WAIT_MS_MAX)).await?;
        view.runtime = Some(Handle::current());
        thread.run(move || read(view)).await
    }

    /// Applies a patch instead of a transaction that keeps conflicting. The store computes a patch
    /// at the point where it orders writes, so a patch cannot conflict. Like a transaction, it
    /// publishes no message.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn patch_key(&self, key: Key, patch: Patch) -> Result<BatchOutcome, ServiceError> {
        let mutation = Mutation::Put { value: Value::default(), ttl: messages::ttl() };
        let marker = messages::silence_marker_for(&key)
            .filter(|_| self.has_change_feed())
            .map(|key| Item { key, mutation, condition: None });
        let item = Item { key, mutation: Mutation::Patch(patch), condition: None };
        self.check_item(0, &item)?;
        let batch = WriteBatch::last_of_each([item].into_iter().chain(marker).collect());
        self.write_checked(batch.map_err(|_| ServiceError::unexpected_outcome())?).await
    }

    /// Commits unconditional puts as one batch, in which the last value for each key wins.
    ///
    /// Returns `false` without writing anything if the puts need a transaction. That is the case if
    /// a key is locked, because bypassing the lock could starve its holder. It is also the case if
    /// a put must be rejected individually, or if a key under `pubsub:` must be stored without
    /// publishing it.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn put_all(
        &self,
        transactions: &TransactionManager,
        items: Vec<Item>,
    ) -> Result<bool, ServiceError> {
        let is_permitted = |item: &Item| {
            matches!(&item.mutation, Mutation::Put { value, .. } if self.check_value_size(value.len(), None).is_ok())
                && item.condition.is_none()
                && Channel::from_key(&item.key).is_none()
                && self.caller.check_key(Permission::Write, &item.key).is_ok()
        };
        if !items.iter().all(is_permitted)
            || transactions.resources.state.locks.is_any_held(items.iter().map(|item| &item.key))
        {
            return Ok(false);
        }
        let Ok(batch) = WriteBatch::last_of_each(items) else { return Ok(false) };
        self.write(&Arc::new(batch)).await.map(|_| true)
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
    ) -> Result<TransactionView, ServiceError> {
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
            let ReservedRead { value: entries, reservation } =
                self.store.read_many(keys, consistency).await?;
            keys.iter().zip(entries).for_each(|(key, entry)| view.insert(key, entry));
            view.reservations.push(reservation);
        }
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
    ) -> Result<TransactionView, ServiceError> {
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

impl TransactionManager {
    async fn run<T: Send + 'static, E: Send + 'static>(
        &self,
        transaction: TransactionSpec,
        is_alone: bool,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> Result<Option<Result<T, E>>, ViewError> {
        let (reply, mut response) = oneshot::channel();
        let mut job = TransactionJob::new(
            self.resources.state.locks.next_id(),
            transaction,
            Box::new(ClosureWork { closure, result: None, reply }),
        );
        job.runs_alone = is_alone;
        let (id, mut deadline) = (job.id, job.deadline);
        self.submit(job);
        loop {
            if let Ok(result) = timeout_at(deadline, &mut response).await {
                return Ok(result.unwrap_or_else(|_| {
                    Err(RejectionReason::StoreFailed
                        .outcome_unknown("the transaction was interrupted")
                        .into())
                })?);
            }
            if let Some(groups) = self.resources.state.locks.withdraw(id) {
                self.resources.start(groups);
                return Err(ServiceError::from(RejectionReason::WriteQueueTimeout).into());
            }
            deadline = Instant::now() + OVERDUE_CHECK_INTERVAL;
        }
    }
}

impl Service {
    /// Runs the service's own transaction on one key. If `is_alone` is set, the transaction does
    /// not share a group with others on that key, so it cannot see their uncommitted writes.
    pub(crate) async fn transact_on_key<T: Send + 'static>(
        &self,
        (caller, key): (Arc<Caller>, Key),
        (steps, is_alone, retries): (usize, bool, u32),
        closure: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let keys = vec![(key, ReadRequirement::Value)];
        let spec = TransactionSpec { caller, keys, steps, may_block: true, retries };
        let result = TransactionManager::new(self.clone()).run(spec, is_alone, closure).await?;
        Ok(result.ok_or(RejectionReason::Contention)??)
    }

    /// Keeps this node's transactions from using some keys until the result is dropped. A
    /// conditional write of a busy key would otherwise always lose against them.
    pub(crate) async fn lock_keys(
        &self,
        keys: impl Iterator<Item = Key>,
    ) -> Result<oneshot::Sender<()>, ServiceError> {
        let keys = keys.map(|key| (key, ReadRequirement::Nothing)).collect();
        let (caller, steps) = (Arc::clone(Caller::unrestricted()), COMBINED_STEPS_MAX);
        let spec = TransactionSpec { caller, keys, steps, may_block: true, retries: 0 };
        let ((lock, locked), (guard, released)) = (oneshot::channel(), oneshot::channel());
        let mut channels = Some((lock, released));
        let hold = move |view: &mut TransactionView| {
            view.require_thread()?;
            if let Some((lock, released)) = channels.take() {
                let _ = (lock.send(()), released.blocking_recv());
            }
            Ok::<_, ServiceError>(())
        };
        let manager = TransactionManager::new(self.clone());
        tokio::select! {
            Ok(()) = locked => Ok(guard),
            result = manager.run(spec, true, hold) => Err(result.err().map_or(RejectionReason::Contention.into(), Into::into)),
        }
    }

    /// Reads the parts of a collection on a thread, without its lock. Returns `None` if its head
    /// has changed in the meantime.
    pub(crate) async fn read_unlocked<T: Send + 'static>(
        &self,
        head: Entry,
        read: impl FnOnce(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<Option<T>, ServiceError> {
        let capabilities = self.store.capabilities();
        let deadline = Instant::now() + Duration::from_millis(TRANSACTION_WAIT_MS_MAX);
        let thread = self.transactions.threads.listings.acquire(deadline).await?;
        let (key, revision) = (head.key.clone(), head.header.revision);
        let mut view = self.view(Arc::clone(Caller::unrestricted()), 1);
        view.insert(&key, Some(head));
        view.allow_undeclared_reads(true);
        view.runtime = Some(Handle::current());
        let result = thread.run(move || read(&mut view)).await?;
        let consistency = if capabilities.store_wide_order {
            Consistency::Stale
        } else {
            Consistency::Linearizable
        };
        let current = self.store.read(&key, Projection::Header, consistency).await?;
        if current.is_none_or(|current| current.header.revision != revision) {
            return Ok(None);
        }
        Ok(Some(result?))
    }
}

struct ClosureWork<F, T> {
    closure: F,
    result: Option<T>,
    reply: oneshot::Sender<Result<Option<T>, ServiceError>>,
}

impl<T: Send, E: Send, F: FnMut(&mut TransactionView) -> Result<T, E> + Send> TransactionWork
    for ClosureWork<F, Result<T, E>>
{
    fn run(&mut self, view: &mut TransactionView) -> bool {
        // Drop the previous attempt's result first, because it may hold memory.
        self.result = None;
        self.result.insert((self.closure)(view)).is_ok()
    }

    fn finish(self: Box<Self>, is_committed: Result<bool, ServiceError>) {
        let Self { result, reply, .. } = *self;
        let _ = reply.send(is_committed.map(|is_committed| result.filter(|_| is_committed)));
    }
}
