//! Loads many keys whose names a command learns only while it runs, and keeps them consistent with
//! the keys that were read before.
//!
//! The commit of a transaction validates these keys like any others. A read without locks has no
//! commit, so it afterward reads all of its keys again at one point in time. If one has changed, or
//! if there are too many for that, the read is repeated on a snapshot. It does not start there,
//! because taking a snapshot makes the embedded store write back its cache.

use std::sync::Arc;

use kvstore_storage::{ReservedRead, StoreError, reserve_for_entry};
use kvstore_types::{Entry, Key, limits::READ_KEYS_MAX};

use super::{TransactionView, revision_of, slot::StoredEntry};
use crate::{Permission, ServiceError, ViewError};

impl TransactionView {
    /// Reads up to [`READ_KEYS_MAX`] keys in one round trip, for later calls of [`Self::get`]. A
    /// read without locks must call this before it uses undeclared keys.
    ///
    /// # Errors
    /// Fails like [`Self::get`] and [`Self::require_thread`].
    pub fn load_undeclared(&mut self, keys: &[Key]) -> Result<(), ViewError> {
        for key in keys {
            self.caller.check_key(Permission::Read, key)?;
        }
        self.require_thread()?;

        let mut unread: Vec<Key> = keys.iter().filter(|key| self.is_unread(key)).cloned().collect();
        unread.sort_unstable();
        unread.dedup();
        let Some(first) = unread.first() else { return Ok(()) };

        let is_validated_by_reading = !self.is_transaction() && self.snapshot.is_none();
        if is_validated_by_reading && !self.can_read_at_once(self.slots.len() + unread.len()) {
            // The read then counts as inconsistent, so it moves to a snapshot without more work.
            self.torn.push(first.clone());
            return Err(ViewError::Interrupted);
        }
        self.has_undeclared_reads = true;

        // Values that are too large to be read together are read one at a time by `get`.
        let Some(read) = self.read_together(&unread)? else { return Ok(()) };

        // Each entry gets a reservation of its own instead of that of the read.
        drop(read.reservation);
        unread.iter().zip(read.value).try_for_each(|(key, entry)| self.add_undeclared(key, entry))
    }

    /// Returns whether one read of all keys in the view finds the entries that the view has.
    pub(super) async fn are_all_keys_unchanged(&self) -> Result<bool, ServiceError> {
        let keys = self.keys();
        if !self.can_read_at_once(keys.len()) {
            return Ok(false);
        }

        let result = self.resources.store.read_many(&keys, self.consistency).await;
        let read = match result.map_err(ServiceError::from) {
            Ok(read) => read,
            Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        };

        let mut entries = keys.iter().zip(&read.value);
        Ok(entries.all(|(key, current)| {
            revision_of(current.as_ref()) == revision_of(self.stored_entry(key))
        }))
    }

    fn add_undeclared(&mut self, key: &Key, entry: Option<Entry>) -> Result<(), ViewError> {
        let reserved = entry.map(|entry| reserve_for_entry(&self.resources.budget, entry));
        let entry = reserved.transpose().map_err(StoreError::from).map_err(ServiceError::from)?;
        self.charge_slot(key, entry.as_ref().and_then(|entry| entry.value.as_ref()))?;

        let (_, slot) = self.slot(key)?;
        slot.stored = entry.into();
        Ok(())
    }

    fn is_unread(&self, key: &Key) -> bool {
        let Some(slot) = self.find_slot(key) else { return true };
        slot.change.is_unchanged() && matches!(slot.stored, StoredEntry::Unread)
    }

    /// Returns whether the store can read this number of keys at one point in time.
    fn can_read_at_once(&self, key_count: usize) -> bool {
        key_count <= READ_KEYS_MAX && self.resources.store.capabilities().common_snapshot
    }

    /// Returns `None` if the values are too large for one read.
    fn read_together(
        &mut self,
        keys: &[Key],
    ) -> Result<Option<ReservedRead<Vec<Option<Entry>>>>, ViewError> {
        let store = Arc::clone(&self.resources.store);
        let snapshot = self.snapshot.clone();
        let read = match &snapshot {
            Some(snapshot) => snapshot.read_many(keys),
            None => store.read_many(keys, self.consistency),
        };

        self.block_on_read(async {
            match read.await {
                Err(StoreError::TooLarge { .. }) => Ok(None),
                result => result.map(Some),
            }
        })
    }
}
