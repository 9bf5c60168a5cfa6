//! Reads and writes the *parts* of a large collection, which are the hidden entries that hold its
//! elements. The caller has checked the permission for the *head*, the entry under the collection's
//! key.
//!
//! An unchanged head proves that its parts are unchanged. Parts therefore get no commit conditions
//! and no locks, and a part occupies a *slot* in the transaction's view only if it is written. The
//! exception is a store without `common_snapshot`, which can show a new head before its parts.

use bytes::Bytes;
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{Item, Key, Projection, Ttl};

use super::{
    TransactionView,
    slot::{KeySlot, PendingWrite, ReadDependency},
};
use crate::{ServiceError, TransactionValue, ViewError, collections::is_part};

impl TransactionView {
    /// Returns a part from the pending writes, the view's cache or the store, in that order.
    pub(crate) fn read_part(&mut self, key: &Key) -> Result<Option<Bytes>, ViewError> {
        self.check_time()?;
        if let Some(slot) = self.find_slot(key)
            && !slot.change.is_unchanged()
        {
            return Ok(slot.change.value().map(|value| value.bytes.clone()));
        }

        // The part gets no condition of its own, so the revision of its head must be validated.
        self.parts.needs_validation = true;
        if let Some(cached) = self.parts.fetched.values.get(key) {
            return Ok(cached.clone());
        }

        // A local store has its own cache, so the part is not added to the view's cache.
        if self.reads_locally {
            return Ok(self.read_stored(key, Projection::Full)?.and_then(|entry| entry.value));
        }
        if !self.resources.store.capabilities().common_snapshot {
            // A store without a common snapshot can make a new head visible before its parts.
            // Validating the head is then not enough, so each part needs its own condition.
            return self.read_validated_part(key);
        }

        let value = self.read_stored(key, Projection::Full)?.and_then(|entry| entry.value);
        self.parts.fetched.insert(key.clone(), value.clone());
        Ok(value)
    }

    /// Returns the bytes that the commit will store in a part, if any.
    pub(crate) fn written_part(&self, key: &Key) -> Option<Bytes> {
        self.pending_value(key).map(|value| value.bytes.clone())
    }

    /// Reads a part that no head guards, and makes it a condition of the commit.
    pub(crate) fn read_validated_part(&mut self, key: &Key) -> Result<Option<Bytes>, ViewError> {
        // An earlier job that shares this commit may have a pending write of the part.
        self.usage.may_see_others = true;
        Ok(self.read_value(key, Projection::Full, ReadDependency::Revision)?.map(|part| part.bytes))
    }

    /// Stores a part, or deletes it if `bytes` is `None`.
    pub(crate) fn write_part(
        &mut self,
        key: &Key,
        bytes: Option<Bytes>,
        ttl: Option<Ttl>,
    ) -> Result<(), ViewError> {
        self.check_time()?;
        let Some(bytes) = bytes else { return self.change(key, PendingWrite::Delete) };

        if self.find_slot(key).is_none() {
            self.charge_slot(key, Some(&bytes))?;
        }
        let bytes = self.reserve_if_large(bytes)?;
        self.change(key, PendingWrite::Put(TransactionValue { bytes, media_type: None, ttl }))
    }

    /// Stores a part that does not expire.
    #[inline]
    pub(crate) fn put_part(&mut self, key: &Key, bytes: Bytes) -> Result<(), ViewError> {
        self.write_part(key, Some(bytes), None)
    }

    #[inline]
    pub(crate) fn delete_part(&mut self, key: &Key) -> Result<(), ViewError> {
        self.write_part(key, None, None)
    }

    /// Returns the pending writes of parts, from a view that will not commit.
    pub(crate) fn part_writes(&self) -> Vec<Item> {
        self.slots
            .iter()
            .filter(|slot| !slot.change.is_unchanged() && is_part(slot.key.as_str()))
            .cloned()
            .filter_map(KeySlot::into_item)
            .collect()
    }

    /// Returns the error for parts that do not fit together. Usually another node has changed the
    /// collection. The validation of the head then fails, and no client sees this error.
    pub(crate) fn inconsistent_parts(&self, head: &Key) -> ViewError {
        let problem = format!("the elements of {head:?} are incomplete");
        let error = if self.resources.store.capabilities().common_snapshot {
            StoreError::Corrupt(problem)
        } else {
            // This store has no common snapshot, so even the validation can see an incomplete
            // commit. The attempt counts as a conflict, because the data need not be corrupt.
            self.parts.incomplete.get_or_init(|| head.clone());
            RejectionReason::Contention.caused_by(problem)
        };
        ServiceError::from(error).into()
    }
}
