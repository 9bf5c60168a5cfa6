//! Fills and changes the slots of a view. Each key has one *slot*, with its stored entry and its
//! pending write.
//!
//! A *view* holds the reads and pending writes of several transactions (*jobs*) that share one
//! commit. Its limits apply to the whole view, so other jobs may have used them up. A job that
//! reaches a limit therefore sets `needs_own_commit`, which makes the jobs run again separately.

use kvstore_storage::ReservedRead;
use kvstore_types::{
    Entry, Key, Revision,
    limits::{BATCH_ITEMS_MAX, TRANSACTION_ITEMS_MAX, TRANSACTION_KEYS_MAX},
};

use super::{
    TransactionView, is_paged_entry,
    slot::{KeySlot, PendingWrite},
};
use crate::{TransactionValue, ViewError, change_feed::messages, collections::is_part};

impl TransactionView {
    /// Returns the key with these bytes if it is in the slot that was used last or in the following
    /// one. The caller then does not have to build and validate the key again.
    pub fn next_key(&self, bytes: &[u8]) -> Option<Key> {
        self.slots.nearby_key(bytes).cloned()
    }

    /// Adds a key whose entry will be inserted later. Returns `false` if the view already has it.
    pub(in crate::transactions) fn declare(&mut self, key: &Key) -> bool {
        self.slots.add_if_new(key)
    }

    /// Records the stored entry for a key.
    #[inline]
    pub(in crate::transactions) fn insert(&mut self, key: &Key, entry: Option<Entry>) {
        if let Some(entry) = &entry {
            self.advance_time(entry.header.updated_at);
            self.parts.has_paged_heads |= is_paged_entry(entry);
        }

        let index = self.slots.find_or_add(key);
        if let Some(slot) = self.slots.get_mut(index) {
            slot.stored = entry.into();
        }
    }

    pub(in crate::transactions) fn insert_all(
        &mut self,
        keys: &[Key],
        read: ReservedRead<Vec<Option<Entry>>>,
    ) {
        for (key, entry) in keys.iter().zip(read.value) {
            self.insert(key, entry);
        }
        self.reservations.push(read.reservation);
    }

    /// Returns the most items that the commit can have. Each key and each long name is one.
    pub(super) fn items_max(&self) -> usize {
        self.slots.len() + self.long_names.len()
    }

    /// Returns the index and the slot of a key, which it adds if necessary. It also records that
    /// the running job uses the key.
    pub(super) fn slot(&mut self, key: &Key) -> Result<(usize, &mut KeySlot), ViewError> {
        // Keys that were read ahead can already have taken the view beyond the limit.
        let items = self.items_max();
        let is_at_limit = items == TRANSACTION_KEYS_MAX;
        if items > TRANSACTION_KEYS_MAX || (is_at_limit && self.slots.index_of(key).is_none()) {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyKeys);
        }

        let index = self.slots.find_or_add(key);
        let slot = self.slots.get_mut(index).ok_or(ViewError::TooManyKeys)?;

        let previous_job = std::mem::replace(&mut slot.last_job, self.job);
        let is_first_use = previous_job != self.job;
        // Hidden entries, such as messages and the parts of collections, are not recorded as used.
        if is_first_use && !messages::is_reserved(key.as_str()) && !is_part(key.as_str()) {
            // Jobs are numbered from 1, so 0 means that no earlier job has used the key.
            let was_used_by_earlier_job = previous_job != 0;
            self.usage.may_see_others |= was_used_by_earlier_job;
            self.usage.keys.push(key.clone());
        }
        Ok((index, slot))
    }

    /// Replaces the pending write of a key, unless the transaction would exceed its limits.
    pub(super) fn change(&mut self, key: &Key, change: PendingWrite) -> Result<(), ViewError> {
        // Admission control has reserved memory for as many slots as a batch can have items. Each
        // new slot beyond that number is charged separately.
        if self.slots.len() >= BATCH_ITEMS_MAX && self.find_slot(key).is_none() {
            self.charge_slot(key, None)?;
        }

        let (index, slot) = self.slot(key)?;
        let is_first_write = slot.change.is_unchanged();
        let replaced_bytes = slot.change.value_bytes();
        let written_keys = if is_first_write { self.written_keys + 1 } else { self.written_keys };
        let written_bytes = self.written_bytes - replaced_bytes + change.value_bytes();

        if written_keys > TRANSACTION_ITEMS_MAX {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyKeys);
        }
        if written_bytes > self.resources.written_bytes_max {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyBytes(self.resources.written_bytes_max));
        }

        self.written_bytes = written_bytes;
        self.written_keys = written_keys;
        self.usage.writes += 1;
        self.undo_log.replace(&mut self.slots, index, change);
        Ok(())
    }

    /// Returns whether this transaction, or one that shares its commit, has written a key.
    #[must_use]
    pub fn has_pending_write(&self, key: &Key) -> bool {
        self.find_slot(key).is_some_and(|slot| !slot.change.is_unchanged())
    }

    /// Returns the revision of the entry that has been read for a key, if there is one.
    #[must_use]
    pub fn stored_revision(&self, key: &Key) -> Option<Revision> {
        Some(self.find_slot(key)?.entry()?.header.revision)
    }

    /// Returns the value that the commit will store under a key, if any.
    pub(super) fn pending_value(&self, key: &Key) -> Option<&TransactionValue> {
        self.find_slot(key)?.change.value()
    }

    pub(super) fn find_slot(&self, key: &Key) -> Option<&KeySlot> {
        self.slots.get(self.slots.index_of(key)?)
    }
}
