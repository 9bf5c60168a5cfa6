//! Asks the store for this node's [turn](KeyTurn) on keys that have conflicted. A group's own locks
//! only exclude the transactions of this node, so other nodes could cause a conflict in every attempt.
//!
//! A group asks after the first conflict of a write, and after the second one of a read. PostgreSQL locks
//! the changed keys. A follower borrows the leader's locks for all keys of a write. A leader and a single
//! node grant no turn, because all other writes already wait at their write gate.

use foldhash::HashSet;
use kvstore_storage::{BusyKeys, KeyTurn, Store, limits::TURN_KEYS_MAX};
use kvstore_types::Key;

use super::declared_keys::declared_keys;
use crate::scheduler::{key_locks::LockRequest, transaction::BoxedTransaction};

#[derive(Default)]
pub(super) struct Turn {
    held: Option<Box<dyn KeyTurn>>,
    /// The keys of the conflicts so far, starting with the latest.
    keys: Vec<Key>,
}

impl Turn {
    /// Makes the next turn include keys that another writer has changed.
    pub(super) fn record_conflict(
        &mut self,
        mut changed_keys: HashSet<Key>,
        transactions: &[BoxedTransaction],
    ) {
        // A write that was in flight when the turn was granted can still cause one conflict.
        if let Some(turn) = &self.held
            && changed_keys.iter().any(|key| turn.covers(key))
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
        keys.truncate(TURN_KEYS_MAX);
        self.keys = keys;

        // End the turn, because the next request would wait for it.
        self.held = None;
    }

    /// Returns whether the store has granted a turn, which may have timed out since.
    pub(super) async fn acquire(
        &mut self,
        store: &dyn Store,
        transactions: &mut [BoxedTransaction],
    ) -> bool {
        if self.held.is_none() {
            let mut of_write = Vec::new();
            if has_conflicting_write(transactions) {
                for transaction in transactions {
                    of_write.extend(transaction.keys().chain(&transaction.usage().keys).cloned());
                }
            }
            self.held =
                store.take_turn(BusyKeys { changed: &self.keys, of_write: &of_write }).await;
        }
        self.held.is_some()
    }
}

pub(super) fn has_conflicting_write(transactions: &[BoxedTransaction]) -> bool {
    transactions.iter().any(|transaction| transaction.has_conflicting_write())
}
