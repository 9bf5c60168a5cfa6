//! The keys that a group has locked.

use foldhash::HashSet;
use kvstore_types::Key;

use crate::scheduler::{
    key_locks::{KeyLocks, LockRequest, ReadyLists},
    transaction::BoxedTransaction,
};

pub(super) struct HeldLocks {
    keys: Vec<Key>,
}

impl HeldLocks {
    /// Takes over the locks that these transactions have acquired.
    pub(super) fn of(transactions: &[BoxedTransaction]) -> Self {
        let mut keys = Vec::with_capacity(transactions.len());
        keys.extend(transactions.iter().flat_map(LockRequest::keys).cloned());
        Self { keys }
    }

    /// Locks the keys that transactions have used without declaring them. A commit without those
    /// locks could make their holder conflict repeatedly. Returns whether all keys were free. Any
    /// transaction with a locked key gets the outcome `MissingLocks`.
    pub(super) fn try_add_undeclared(
        &mut self,
        locks: &KeyLocks<BoxedTransaction>,
        transactions: &mut [BoxedTransaction],
    ) -> bool {
        if transactions.iter().all(|transaction| transaction.used_only_declared_keys()) {
            return true;
        }

        let mut were_all_free = true;
        let mut locked_keys: HashSet<Key> = self.keys.iter().cloned().collect();
        for transaction in transactions {
            let used = transaction.usage().keys.iter();
            let missing: Vec<Key> =
                used.filter(|key| !locked_keys.contains(*key)).cloned().collect();

            if missing.is_empty() || locks.try_lock(&missing) {
                locked_keys.extend(missing.iter().cloned());
                self.keys.extend(missing);
            } else {
                transaction.require_locks_of_used_keys();
                were_all_free = false;
            }
        }
        were_all_free
    }

    /// Leaves the locks of these transactions to their new groups.
    pub(super) fn pass_to(&mut self, transactions: &[BoxedTransaction]) {
        let moved: HashSet<&Key> = transactions.iter().flat_map(LockRequest::keys).collect();
        self.keys.retain(|key| !moved.contains(key));
    }

    /// Unlocks the keys, and returns the transactions that can start now.
    pub(super) fn release(
        &mut self,
        locks: &KeyLocks<BoxedTransaction>,
    ) -> ReadyLists<BoxedTransaction> {
        let keys = std::mem::take(&mut self.keys);
        if keys.is_empty() { Vec::new() } else { locks.unlock(&keys) }
    }
}
