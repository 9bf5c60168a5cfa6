//! Transactions by optimistic concurrency control: a closure runs on a `View` of the entries, and its writes are committed as one batch in
//! which each key that it read carries its revision, or its absence, as a condition. That is serializable on every backend, and needs
//! nothing of evaluation, log or Raft. It knows no protocol.

mod group;
mod key_locks;
mod view;

use std::{collections::HashSet, sync::Arc};

use kvstore_storage::{Held, Reason};
use kvstore_types::{
    Consistency, Item, Key, Mutation, Projection, WriteBatch,
    limits::{BATCH_ITEMS_MAX, READ_KEYS_MAX},
};
use tokio::{sync::oneshot, time::Instant};

use self::group::{Job, Work};
pub use self::{
    group::{Need, Transaction, Transactions},
    view::{Content, View, ViewError},
};
use crate::{Caller, Right, ServiceError, Session};

impl Session<'_> {
    /// Runs a closure as a transaction, again after each conflict, and answers once its writes are durable. Where the closure fails,
    /// its writes are undone. `None`: the retries are used up, and nothing was applied.
    ///
    /// # Errors
    /// It has too many keys, waited too long, or the store failed.
    pub async fn transact<T: Send + 'static, E: Send + 'static>(
        &self,
        transactions: &Transactions,
        transaction: Transaction,
        closure: impl FnMut(&mut View) -> Result<T, E> + Send + 'static,
    ) -> Result<Option<Result<T, E>>, ViewError> {
        debug_assert!(std::ptr::eq(self.caller, &*transaction.caller), "the transaction is the session's");
        let keys = &transaction.keys;
        if keys.len() > BATCH_ITEMS_MAX && keys.iter().map(|(key, _)| key).collect::<HashSet<_>>().len() > BATCH_ITEMS_MAX {
            return Err(ViewError::TooManyKeys);
        }
        let mut transaction = transaction;
        // A caller must not lock, or have read, the keys of others.
        transaction.keys.retain(|(key, _)| self.caller.may_read(key) || self.caller.check_key(Right::Write, key).is_ok());
        let (reply, answer) = oneshot::channel();
        let job = Job { transaction, work: Box::new(Closure { closure, result: None, reply }), queued_at: Instant::now() };
        if let Some(job) = transactions.locks.lock(job) {
            transactions.start(vec![job]);
        }
        Ok(answer.await.unwrap_or_else(|_| Err(Reason::StoreFailed.outcome_unknown("the transaction broke off").into()))?)
    }

    /// Commits puts that depend on nothing as one batch, in which the last value of each key counts. `false`, and nothing is done, where
    /// they need a transaction: to wait for a lock, without which they could starve its holder, or to be refused one by one.
    ///
    /// # Errors
    /// The store failed.
    pub async fn put_all(&self, transactions: &Transactions, items: Vec<Item>) -> Result<bool, ServiceError> {
        let is_permitted = |item: &Item| {
            matches!(&item.mutation, Mutation::Put { value, .. } if self.check_value(value.len(), None).is_ok())
                && item.condition.is_none()
                && self.caller.check_key(Right::Write, &item.key).is_ok()
        };
        if !items.iter().all(is_permitted) || transactions.locks.has_any(items.iter().map(|item| &item.key)) {
            return Ok(false);
        }
        let Ok(batch) = WriteBatch::last_of_each(items) else { return Ok(false) };
        self.write(&Arc::new(batch)).await.map(|_| true)
    }

    /// A view for reading alone, of one snapshot for each [`READ_KEYS_MAX`] keys. Keys that the caller may not read are left out.
    ///
    /// # Errors
    /// No memory is left for the values, or the store failed.
    pub async fn snapshot(&self, caller: &Arc<Caller>, keys: Vec<(Key, Need)>, consistency: Consistency) -> Result<View, ServiceError> {
        debug_assert!(std::ptr::eq(self.caller, &**caller), "the view is the session's");
        if keys.len() < 2 {
            return self.view_key_by_key(caller, keys, consistency).await;
        }
        let (keys, _) = self.readable(keys);
        let mut view = View::new(self, Arc::clone(caller));
        for keys in keys.chunks(READ_KEYS_MAX) {
            let Held { value: entries, share } = self.store.read_many(keys, consistency).await?;
            keys.iter().zip(entries).for_each(|(key, entry)| view.insert(key, entry));
            view.shares.push(share);
        }
        Ok(view)
    }

    /// The same without a common snapshot, for values that are more than one holds.
    ///
    /// # Errors
    /// No memory is left for the values, or the store failed.
    pub async fn view_key_by_key(
        &self,
        caller: &Arc<Caller>,
        keys: Vec<(Key, Need)>,
        consistency: Consistency,
    ) -> Result<View, ServiceError> {
        let ((keys, projection), mut view) = (self.readable(keys), View::new(self, Arc::clone(caller)));
        for key in &keys {
            view.insert(key, self.store.read(key, projection, consistency).await?);
        }
        Ok(view)
    }

    /// Each key once that the caller may read, and what is needed of them.
    fn readable(&self, keys: Vec<(Key, Need)>) -> (Vec<Key>, Projection) {
        let projection = if keys.iter().any(|(_, need)| *need == Need::Value) { Projection::Full } else { Projection::Header };
        let mut keys: Vec<Key> = keys.into_iter().map(|(key, _)| key).filter(|key| self.caller.may_read(key)).collect();
        keys.sort_unstable();
        keys.dedup();
        (keys, projection)
    }
}

struct Closure<F, T> {
    closure: F,
    result: Option<T>,
    reply: oneshot::Sender<Result<Option<T>, ServiceError>>,
}

impl<T: Send, E: Send, F: FnMut(&mut View) -> Result<T, E> + Send> Work for Closure<F, Result<T, E>> {
    fn run(&mut self, view: &mut View) -> bool {
        // The result of an earlier try may hold memory.
        self.result = None;
        self.result.insert((self.closure)(view)).is_ok()
    }

    fn finish(self: Box<Self>, is_committed: Result<bool, ServiceError>) {
        let Self { result, reply, .. } = *self;
        let _ = reply.send(is_committed.map(|is_committed| result.filter(|_| is_committed)));
    }
}
