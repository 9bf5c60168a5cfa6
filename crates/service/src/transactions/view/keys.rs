//! The operations with which a transaction reads and writes ordinary keys. Each one checks the
//! caller's permission.
//!
//! A read returns the key's pending write if there is one. Otherwise, it makes the stored entry's
//! revision or presence a condition of the commit.

use bytes::Bytes;
use kvstore_types::{Key, MediaType, Projection, Revision, Ttl};

use super::{
    KeyExpiry, TransactionView,
    error::ViewError,
    revision_of,
    slot::{KeySlot, PendingWrite, ReadDependency, TransactionValue},
};
use crate::Permission;

impl TransactionView {
    /// Reads a key. With [`Projection::Header`], the value's bytes may be omitted.
    pub fn get(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.caller.check_key(Permission::Read, key)?;
        self.read_value(key, projection, ReadDependency::Revision)
    }

    /// Returns the length of a key's value without reading the value.
    pub fn value_len(&mut self, key: &Key) -> Result<Option<u64>, ViewError> {
        let Some(content) = self.get(key, Projection::Header)? else { return Ok(None) };

        let (_, slot) = self.slot(key)?;
        match slot.entry() {
            Some(entry) if slot.change.is_unchanged() => Ok(Some(entry.header.value_len)),
            _ => Ok(Some(content.bytes.len() as u64)),
        }
    }

    /// Returns whether a key exists, if the caller has `permission` for it. Write permission can be
    /// enough, because a conditional write reveals the same information without read permission.
    pub fn contains(&mut self, key: &Key, permission: Permission) -> Result<bool, ViewError> {
        self.caller.check_key(permission, key)?;
        Ok(self.read_value(key, Projection::Header, ReadDependency::Presence)?.is_some())
    }

    /// Returns the expiry of a key that is about to be written.
    pub fn expiry_before_write(&mut self, key: &Key) -> Result<KeyExpiry, ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        match self.read_value(key, Projection::Header, ReadDependency::Revision)? {
            None => Ok(KeyExpiry::NoKey),
            Some(TransactionValue { ttl: None, .. }) => Ok(KeyExpiry::Never),
            Some(TransactionValue { ttl: Some(ttl), .. }) => Ok(KeyExpiry::Expires(ttl)),
        }
    }

    /// Returns whether a key still has `revision`, or still does not exist if `revision` is `None`.
    pub fn is_unchanged(
        &mut self,
        key: &Key,
        revision: Option<Revision>,
    ) -> Result<bool, ViewError> {
        // This checks the permission, loads the entry, and makes its revision a condition.
        self.get(key, Projection::Header)?;
        let (_, slot) = self.slot(key)?;
        Ok(slot.change.is_unchanged() && revision_of(slot.entry()) == revision)
    }

    /// Stores a value, after checking its size and reserving memory for it.
    pub fn put(&mut self, key: &Key, content: TransactionValue) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        let bytes = self.admit(content.bytes)?;
        self.store_key(key, TransactionValue { bytes, ..content })
    }

    /// Stores a JSON document that is valid if the key's current value is, or if the key is missing.
    /// The commit then does not have to parse it again.
    pub fn put_edited_json(
        &mut self,
        key: &Key,
        bytes: Bytes,
        ttl: Option<Ttl>,
    ) -> Result<(), ViewError> {
        let is_valid = self.find_slot(key).is_some_and(KeySlot::is_missing_or_valid_json);
        self.put(key, TransactionValue { bytes, media_type: Some(MediaType::json()), ttl })?;

        if is_valid {
            let (_, slot) = self.slot(key)?;
            slot.mark_as_valid_json();
        }
        Ok(())
    }

    /// Changes the expiry of a key if it exists.
    pub fn set_ttl(&mut self, key: &Key, ttl: Option<Ttl>) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        match self.read_value(key, Projection::Full, ReadDependency::Revision)? {
            Some(content) => self.store_key(key, TransactionValue { ttl, ..content }),
            None => Ok(()),
        }
    }

    /// Deletes a key without reading it.
    pub fn delete(&mut self, key: &Key) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        self.change(key, PendingWrite::Delete)
    }
}
