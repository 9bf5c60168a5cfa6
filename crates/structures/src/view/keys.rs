//! The operations with which a transaction reads and writes ordinary keys. Each one checks the
//! caller's permission.
//!
//! A read returns the key's pending write if there is one. Otherwise, it makes the stored entry's
//! revision or presence a condition of the commit.

use bytes::Bytes;
use kvstore_types::{
    Entry, Key, MediaType, Projection, Revision, Ttl,
    limits::{BATCH_ITEMS_MAX, TRANSACTION_KEYS_MAX},
};

use super::{
    TransactionView, ViewError,
    slots::{KeySlot, PendingWrite, ReadDependency},
};
use crate::{Permission, formats::value::TransactionValue};

impl TransactionView {
    /// Like [`Self::get`], but returns a pending document without its bytes.
    #[inline]
    pub(crate) fn read(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.caller().check_key(Permission::Read, key)?;
        self.read_value(key, projection, ReadDependency::Revision)
    }

    /// Returns whether a key still has `revision`, or still does not exist if `revision` is `None`.
    pub fn is_unchanged(
        &mut self,
        key: &Key,
        revision: Option<Revision>,
    ) -> Result<bool, ViewError> {
        // This checks the permission, loads the entry, and makes its revision a condition.
        self.read(key, Projection::Header)?;
        let (_, slot) = self.slot(key)?;
        Ok(!slot.is_written() && slot.revision() == revision)
    }

    /// Stores a value, after checking its size and reserving memory for it.
    pub fn put(&mut self, key: &Key, content: TransactionValue) -> Result<(), ViewError> {
        self.caller().check_key(Permission::Write, key)?;
        let bytes = self.limits.admit(&self.slots, content.bytes)?;
        self.store_key(key, TransactionValue { bytes, ..content })
    }

    /// Stages a value whose permission and size need no further check.
    fn store_key(&mut self, key: &Key, content: TransactionValue) -> Result<(), ViewError> {
        self.suppress_message(key)?;
        self.change(key, PendingWrite::Put(content))
    }

    /// Stores a JSON document that is valid if the key's current value is, or if the key is missing.
    /// The commit then does not have to parse it again.
    pub fn put_edited_json(
        &mut self,
        key: &Key,
        bytes: Bytes,
        ttl: Option<Ttl>,
    ) -> Result<(), ViewError> {
        let is_valid = self.slots.find(key).is_some_and(KeySlot::is_missing_or_valid_json);
        self.put(key, TransactionValue { bytes, media_type: Some(MediaType::json()), ttl })?;

        if is_valid {
            let (_, slot) = self.slot(key)?;
            slot.mark_as_valid_json();
        }
        Ok(())
    }

    /// Changes the expiry of a key if it exists.
    pub fn set_ttl(&mut self, key: &Key, ttl: Option<Ttl>) -> Result<(), ViewError> {
        self.caller().check_key(Permission::Write, key)?;
        if let Some(pending) = self.rewrite_document(key)? {
            pending.header.ttl = ttl;
            return Ok(());
        }

        match self.read_value(key, Projection::Full, ReadDependency::Revision)? {
            Some(content) => self.store_key(key, TransactionValue { ttl, ..content }),
            None => Ok(()),
        }
    }

    /// Deletes a key without reading it.
    pub fn delete(&mut self, key: &Key) -> Result<(), ViewError> {
        self.caller().check_key(Permission::Write, key)?;
        self.change(key, PendingWrite::Delete)
    }

    /// Deletes a key that appears to be missing, if a correction of the clock could bring it back.
    /// That includes a stored hash whose fields have all expired.
    pub fn delete_if_hidden(&mut self, key: &Key) -> Result<(), ViewError> {
        let is_stored = self.stored_entry(key).is_some();
        let may_return = is_stored || self.reader.store().skipped_time().is_some();
        if may_return { self.delete(key) } else { Ok(()) }
    }

    /// Makes the commit rewrite a key that was read, so that every transaction that has read the key
    /// earlier conflicts. The value does not change, so this needs no permission and no free space.
    ///
    /// A read without locks cannot commit. It counts as inconsistent, and is repeated as a
    /// transaction in the end. If the store accepts no writes, the commit only validates the reads.
    pub fn fence_earlier_writes(&mut self, key: &Key) -> Result<(), ViewError> {
        if self.is_local_read {
            return Ok(());
        }
        if !self.current.is_transaction() {
            self.validation.require_repetition();
            return Ok(());
        }

        // The transaction must wait for the commit even if it writes nothing itself.
        self.current.depend_on_commit();

        let (_, slot) = self.slot(key)?;
        let Some(entry) = slot.entry() else { return Ok(()) };
        if slot.is_written() {
            return Ok(());
        }
        let same_value = TransactionValue::from_entry(entry);

        self.without_counting_writes(|view| view.store_key(key, same_value))
    }

    /// Returns whether this transaction, or one that shares its commit, has written a key.
    #[must_use]
    pub fn has_pending_write(&self, key: &Key) -> bool {
        self.slots.find(key).is_some_and(|slot| slot.is_written())
    }

    /// Returns the revision of the entry that has been read for a key, if there is one.
    #[must_use]
    pub fn stored_revision(&self, key: &Key) -> Option<Revision> {
        Some(self.slots.find(key)?.entry()?.header.revision)
    }

    /// Returns the entry that was read for a key.
    pub fn stored_entry(&self, key: &Key) -> Option<&Entry> {
        self.slots.stored_entry(key)
    }

    #[must_use]
    pub fn has_one_key(&self) -> bool {
        self.slots.len() == 1
    }

    /// Returns the value that the commit will store under a key, if any.
    pub(super) fn pending_value(&self, key: &Key) -> Option<&TransactionValue> {
        self.slots.find(key)?.pending_value()
    }

    /// Returns the value that the transaction sees, and records how it depends on the stored entry.
    pub(crate) fn read_value(
        &mut self,
        key: &Key,
        projection: Projection,
        dependency: ReadDependency,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.current.record_read();
        let (_, mut slot) = self.slot(key)?;
        if slot.is_written() {
            return Ok(slot.pending_value().cloned());
        }

        if slot.needs_read(projection) {
            let entry = self.reader.read_stored(key, projection, self.limits.budget())?;
            self.limits.charge_slot(
                &self.slots,
                key,
                entry.as_ref().and_then(|entry| entry.value.as_ref()),
            )?;
            self.insert(key, entry);

            // The read has borrowed the whole view, so the slot must be looked up again.
            (_, slot) = self.slot(key)?;
        }

        slot.depend_on(dependency);
        let value = slot.entry().map(TransactionValue::from_entry);

        if projection == Projection::Full
            && let Some(guesses) = self.reader.guesses_mut()
        {
            guesses.record_value_use(key);
        }
        Ok(value)
    }

    /// Replaces the pending write of a key, unless the transaction would exceed its limits.
    pub(super) fn change(&mut self, key: &Key, change: PendingWrite) -> Result<(), ViewError> {
        // Admission control has reserved memory for as many slots as a batch can have items. Each
        // new slot beyond that number is charged separately.
        if self.slots.len() >= BATCH_ITEMS_MAX && self.slots.find(key).is_none() {
            self.limits.charge_slot(&self.slots, key, None)?;
        }

        let (index, _) = self.slot(key)?;
        self.slots.write(index, change, |written| self.limits.check_written(written))?;
        self.current.record_write();
        self.forget_unchanged_document(key);
        Ok(())
    }

    /// Returns the index and the slot of a key, which it adds if necessary. It also records that
    /// the running transaction uses the key.
    pub(super) fn slot(&mut self, key: &Key) -> Result<(usize, &mut KeySlot), ViewError> {
        // Keys that were read ahead can already have taken the view beyond the limit.
        let items = self.items_max();
        let is_at_limit = items == TRANSACTION_KEYS_MAX;
        if items > TRANSACTION_KEYS_MAX || (is_at_limit && self.slots.find(key).is_none()) {
            return Err(self.limits.too_many_keys());
        }

        let (index, slot) = self.slots.find_or_add(key).ok_or(ViewError::TooManyKeys)?;
        self.current.record_use(slot);
        Ok((index, slot))
    }

    /// Returns the most items that the commit can have. Each key and each long name is one.
    pub(super) fn items_max(&self) -> usize {
        self.slots.len() + self.long_names.len()
    }
}
