//! Defines `KeySet`, with which the write scheduler detects batches that overlap.

use foldhash::HashSet;
use kvstore_types::{IdempotencyKey, Key, WriteBatch};

/// A set of keys and idempotency keys, which is used to detect overlapping batches.
#[derive(Default)]
pub(super) struct KeySet {
    keys: HashSet<Key>,
    idempotency_keys: HashSet<IdempotencyKey>,
}

impl KeySet {
    pub(super) fn has_any_of(&self, batch: &WriteBatch) -> bool {
        batch.items().iter().any(|item| self.keys.contains(&item.key))
            || batch.idempotency().is_some_and(|(key, _)| self.idempotency_keys.contains(key))
    }

    pub(crate) fn add(&mut self, batch: &WriteBatch) {
        self.keys.extend(batch.items().iter().map(|item| item.key.clone()));
        if let Some((key, _)) = batch.idempotency() {
            self.idempotency_keys.insert(key.clone());
        }
    }

    pub(crate) fn remove(&mut self, batch: &WriteBatch) {
        for item in batch.items() {
            self.keys.remove(&item.key);
        }
        if let Some((key, _)) = batch.idempotency() {
            self.idempotency_keys.remove(key);
        }
    }
}
