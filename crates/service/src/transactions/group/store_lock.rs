//! Asks a store that several nodes share for this node's turn on the keys that have conflicted. A
//! group's own locks only exclude the transactions of this node.

use foldhash::HashSet;
use kvstore_storage::{BusyKeys, KeyTurn, Store, limits::STORE_LOCK_KEYS_MAX};
use kvstore_types::Key;

use super::declared_keys::declared_keys;
use crate::transactions::transaction::BoxedTransaction;

#[derive(Default)]
pub(super) struct StoreLock {
    lock: Option<Box<dyn KeyTurn>>,
    /// The keys of the conflicts so far, starting with the latest.
    keys: Vec<Key>,
}

impl StoreLock {
    /// Makes the next lock include keys that another writer has changed.
    pub(super) fn record_conflict(
        &mut self,
        mut changed_keys: HashSet<Key>,
        transactions: &[BoxedTransaction],
    ) {
        // A write that was under way when the lock was granted can still cause one conflict.
        if let Some(lock) = &self.lock
            && changed_keys.iter().any(|key| lock.covers(key))
        {
            return;
        }

        // Prefer declared keys, because the next attempt may use other undeclared ones.
        let declared = declared_keys(transactions).filter_map(|(key, _)| changed_keys.take(key));
        let mut keys: Vec<Key> = declared.collect();
        if keys.is_empty() {
            keys.extend(changed_keys);
        }
        keys.append(&mut self.keys);
        keys.truncate(STORE_LOCK_KEYS_MAX);
        self.keys = keys;

        self.lock = None;
    }

    /// Returns whether the lock is held.
    pub(super) async fn acquire(&mut self, store: &dyn Store) -> bool {
        if self.lock.is_none() {
            self.lock = store.take_turn(BusyKeys { changed: &self.keys, of_write: &[] }).await;
        }
        self.lock.is_some()
    }
}
