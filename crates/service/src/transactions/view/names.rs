//! A transaction's access to the [original names](crate::redis::long_names) of shortened keys.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_types::{Consistency, Item, Key, limits::TRANSACTION_KEYS_MAX};

use super::TransactionView;
use crate::{LongName, ViewError, redis::name_reads::read_names};

impl TransactionView {
    /// Makes the commit store a name if it stores a value under the name's key.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted, or if the transaction has too many keys.
    pub fn keep_name(&mut self, name: LongName) -> Result<(), ViewError> {
        if self.long_names.contains_key(&name.key) {
            return Ok(());
        }
        if self.items_max() >= TRANSACTION_KEYS_MAX {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyKeys);
        }

        self.unreserved_bytes += name.name().len();
        self.charge_slot(&name.key, None)?;
        self.long_names.insert(name.key.clone(), name);
        Ok(())
    }

    /// Like [`Service::original_names`](crate::Service::original_names), but includes the names of
    /// pending writes.
    pub fn original_names(&mut self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, ViewError> {
        let store = Arc::clone(&self.resources.store);
        let stored = self.block_on_read(read_names(&*store, keys, Consistency::Linearizable))?;
        let pending = keys.iter().map(|key| self.long_names.get(key).map(LongName::name));
        Ok(stored.into_iter().zip(pending).map(|(stored, pending)| stored.or(pending)).collect())
    }

    /// Returns the items that store the names of the keys that get a value.
    pub(super) fn name_writes(&self) -> Vec<Item> {
        self.long_names
            .values()
            .filter(|name| self.pending_value(&name.key).is_some())
            .filter_map(|name| name.to_item(&*self.resources.store))
            .collect()
    }
}
