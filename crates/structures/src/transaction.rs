//! Runs a transaction on a view, and reads keys of any type as its commands must see them.
//!
//! These operations are above the data structures, for two reasons. A pending document must be
//! serialized before its bytes are read, and may then become a collection. A hash whose fields have all
//! expired counts as missing. The operations that need neither are in `view/`.

use std::{sync::Arc, time::Instant};

use kvstore_storage::Destination;
use kvstore_types::{CollectionKind, Key, Projection, RangeQuery};

use crate::{
    Caller, KeyExpiry, Permission, TransactionValue, TransactionView, ViewError,
    hash::conversion::{serialize_all, serialize_pending},
    view::slots::ReadDependency,
};

impl TransactionView {
    /// Runs the closure of the next transaction, which returns whether it has succeeded. Returns
    /// whether the view keeps its writes. They are rolled back if it has failed or was interrupted.
    ///
    /// # Errors
    /// Fails and rolls back if the documents that the closure has changed exceed a limit.
    #[inline]
    pub fn run_transaction(
        &mut self,
        caller: &Arc<Caller>,
        now: Instant,
        time_limit: Option<Instant>,
        closure: impl FnOnce(&mut Self) -> bool,
    ) -> Result<bool, ViewError> {
        self.begin_transaction(caller, now, time_limit);

        let mut failure = None;
        let result = self.with_savepoint(|view| {
            if !closure(view) || view.is_interrupted() {
                return Err(());
            }
            failure = serialize_all(view).err();
            if failure.is_some() || view.is_interrupted() { Err(()) } else { Ok(()) }
        });

        if result.is_err() {
            self.drop_attachments();
        }
        failure.map_or(Ok(result.is_ok()), Err)
    }

    /// Runs `step` under a savepoint, and rolls back its writes if it fails. Its reads are still
    /// validated at commit.
    #[inline]
    pub fn atomically<T, E>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let serialized_before = self.serialized_documents().len();
        let result = self.with_savepoint(step);
        if result.is_err() {
            self.serialize_again(serialized_before);
        }
        result
    }

    /// A rollback also undoes the serialization of documents that earlier commands have changed. Each
    /// further command that fails would repeat that work, unless it is done outside the savepoint.
    #[cold]
    fn serialize_again(&mut self, first: usize) {
        let keys = self.serialized_documents().get(first..).unwrap_or_default().to_vec();
        for key in keys {
            // The document then stays pending, and the end of the transaction reports the error.
            if self.is_interrupted() || serialize_pending(self, &key).is_err() {
                return;
            }
        }
    }

    /// Returns whether the view's commit would need several shards.
    pub fn spans_shards(&mut self) -> Result<bool, ViewError> {
        if self.store().shards().is_none() {
            return Ok(false);
        }

        // A document that becomes paged needs the shards of its pages.
        serialize_all(self)?;
        Ok(self.destination() == Destination::SeveralShards)
    }

    /// Reads a key. With [`Projection::Header`], the value's bytes may be omitted.
    #[inline]
    pub fn get(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<TransactionValue>, ViewError> {
        if projection == Projection::Full {
            serialize_pending(self, key)?;
        }
        self.read(key, projection)
    }

    /// Like [`Self::get`], but returns `None` for a hash whose fields have all expired.
    #[inline]
    pub fn get_live(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<TransactionValue>, ViewError> {
        let value = self.get(key, projection)?;
        self.unless_expired(key, value)
    }

    /// Returns the length of a key's value without reading the value.
    pub fn value_len(&mut self, key: &Key) -> Result<Option<u64>, ViewError> {
        serialize_pending(self, key)?;
        let Some(value) = self.read(key, Projection::Header)? else { return Ok(None) };

        match self.stored_entry(key) {
            Some(entry) if !self.has_pending_write(key) => Ok(Some(entry.header.value_len)),
            _ => Ok(Some(value.bytes.len() as u64)),
        }
    }

    /// Returns whether a key holds a JSON object.
    pub fn holds_document(&mut self, key: &Key) -> Result<bool, ViewError> {
        let value = self.read(key, Projection::Full)?;
        Ok(self.pending_document(key).is_some() || value.is_some_and(|value| value.is_document()))
    }

    /// Returns whether a key exists, if the caller has `permission` for it. Write permission can be
    /// enough, because a conditional write reveals the same information without read permission.
    pub fn contains(&mut self, key: &Key, permission: Permission) -> Result<bool, ViewError> {
        self.caller().check_key(permission, key)?;
        let header = self.read_value(key, Projection::Header, ReadDependency::Presence)?;
        Ok(self.unless_expired(key, header)?.is_some())
    }

    /// Returns the expiry of a key that is about to be written.
    pub fn expiry_before_write(&mut self, key: &Key) -> Result<KeyExpiry, ViewError> {
        self.caller().check_key(Permission::Write, key)?;
        let header = self.read_value(key, Projection::Header, ReadDependency::Revision)?;
        match self.unless_expired(key, header)? {
            None => Ok(KeyExpiry::NoKey),
            Some(TransactionValue { ttl: None, .. }) => Ok(KeyExpiry::Never),
            Some(TransactionValue { ttl: Some(ttl), .. }) => Ok(KeyExpiry::Expires(ttl)),
        }
    }

    /// Calls `visit` for each key in one page of a range, taking pending writes into account. The
    /// query's projection determines whether values are included. Returns the cursor for the next
    /// page.
    ///
    /// Listed keys do not become conditions of the commit, and each page shows its own state of the
    /// store unless [`Self::isolate_listings`] has been called.
    pub fn list(
        &mut self,
        query: &RangeQuery,
        visit: impl FnMut(&Key, &TransactionValue),
    ) -> Result<Option<Key>, ViewError> {
        serialize_all(self)?;
        self.list_page(query, visit)
    }

    #[inline]
    fn unless_expired(
        &mut self,
        key: &Key,
        value: Option<TransactionValue>,
    ) -> Result<Option<TransactionValue>, ViewError> {
        let kind = value.as_ref().and_then(|value| CollectionKind::of(value.media_type.as_ref()));
        if kind == Some(CollectionKind::Hash) && self.is_expired_hash(key)? {
            return Ok(None);
        }
        Ok(value)
    }
}
