//! Transactions with optimistic concurrency control.
//!
//! A closure runs on a `TransactionView` of the entries, and its writes are committed as one batch.
//! For each key that the closure read, the batch has a condition that the key still has the same
//! revision or still does not exist. This is serializable on every backend and needs no special
//! support from batch evaluation, the log, or Raft.

mod concurrent_reads;
mod group;
mod job;
mod key_locks;
mod manager;
mod reads;
mod slot;
pub(crate) mod state;
#[cfg(test)]
mod tests;
mod threads;
mod undo_log;
mod view;
mod view_error;

use std::sync::Arc;

use kvstore_storage::RejectionReason;
use kvstore_types::{Item, Key, Mutation, Patch, WriteBatch, limits::TRANSACTION_KEYS_MAX};
use tokio::sync::oneshot;

pub use self::{
    job::{ReadRequirement, TransactionSpec},
    manager::TransactionManager,
    slot::TransactionValue,
    threads::ReadPool,
    view::TransactionView,
    view_error::ViewError,
};
use crate::{
    BatchOutcome, Caller, Channel, LongName, Permission, Service, ServiceError, Session,
    limits::COMBINED_STEPS_MAX, low_space::SpaceClaim, messages,
};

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

    /// Applies a patch instead of a transaction that keeps conflicting. The store computes a patch
    /// at the point where it orders writes, so a patch cannot conflict. Like a transaction, it
    /// publishes no message.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn patch_key(
        &self,
        key: Key,
        name: Option<LongName>,
        patch: Patch,
    ) -> Result<BatchOutcome, ServiceError> {
        let marker = messages::silence_item_for(&key).filter(|_| self.has_change_feed());
        let item = Item { key, mutation: Mutation::Patch(patch), condition: None };
        self.check_item(0, &item)?;
        let name = name.and_then(|name| name.to_item(&*self.store));
        let batch =
            WriteBatch::last_of_each([item].into_iter().chain(marker).chain(name).collect());
        self.write_checked(batch.map_err(|_| ServiceError::unexpected_outcome())?, None).await
    }

    /// Commits unconditional puts as one batch, in which the last value for each key wins.
    ///
    /// Returns `false` without writing anything if the puts need a transaction. That is the case if
    /// a key is locked, because bypassing the lock could starve its holder. It is also the case if
    /// a put must be rejected individually, or if a key under `pubsub:` must be stored without
    /// publishing it. For `is_divisible`, see [`TransactionSpec::is_divisible`].
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn put_all(
        &self,
        transactions: &TransactionManager,
        mut items: Vec<Item>,
        names: &[LongName],
        is_divisible: bool,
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
        items.extend(names.iter().filter_map(|name| name.to_item(&*self.store)));
        let Ok(batch) = WriteBatch::last_of_each(items) else { return Ok(false) };
        let claim = SpaceClaim { class: self.caller.space_class(&batch), is_divisible };
        self.write_ignoring_locks(&Arc::new(batch), claim).await.map(|_| true)
    }
}

impl Service {
    /// Runs the service's own transaction on one key.
    pub(crate) async fn transact_on_key<T: Send + 'static>(
        &self,
        (caller, key): (Arc<Caller>, Key),
        steps: usize,
        closure: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let keys = vec![(key, ReadRequirement::Value)];
        let spec = TransactionSpec {
            caller,
            keys,
            steps,
            may_block: true,
            is_divisible: false,
            is_pipeline: false,
            retries: u32::MAX,
        };
        let result = TransactionManager::new(self.clone()).run(spec, false, closure).await?;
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
        let spec = TransactionSpec {
            caller,
            keys,
            steps,
            may_block: true,
            is_divisible: false,
            is_pipeline: false,
            retries: 0,
        };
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
}
