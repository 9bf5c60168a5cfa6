//! A transaction's access to the hidden entries that are not parts of collections: published
//! messages, the [original names](crate::hidden::long_names) of shortened keys, and the
//! [function libraries](crate::hidden::function_libraries).

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_types::{Consistency, Item, Key, Projection, limits::TRANSACTION_KEYS_MAX};

use super::{
    TransactionView, ViewError,
    slots::{PendingWrite, ReadDependency},
};
use crate::{
    Audience, Channel, FunctionLibraries, LibrariesDigest, LongName, PageSource, Permission,
    formats::value::TransactionValue,
    hidden::{
        messages,
        name_reads::read_names,
        part_keys::{LIBRARIES_DIGEST_KEY, LIBRARIES_KEY},
    },
};

/// Published messages.
impl TransactionView {
    /// Publishes a message when the transaction commits.
    pub fn publish(
        &mut self,
        channel: &Channel,
        audience: Audience,
        payload: Bytes,
    ) -> Result<(), ViewError> {
        self.caller().check_key(Permission::Write, channel.permission_key())?;

        let key =
            self.limits.next_message().and_then(|number| channel.message_key(number, audience));
        if key.is_none() {
            // Other transactions may have used up the limit, so this one may succeed alone.
            self.limits.require_own_commit();
        }

        let payload = self.limits.admit(&self.slots, payload)?;
        if let Some((name_key, name)) = channel.name_entry() {
            let name = self.limits.reserve_if_large(&self.slots, name)?;
            self.change(&name_key, message_write(name))?;
        }

        // A missing key is reported only here, so an error about the payload takes precedence.
        let key = key.ok_or(ViewError::TooManyKeys)?;
        self.change(&key, message_write(payload))
    }

    /// Makes sure that the following write of an ordinary key publishes no message.
    #[inline]
    pub(super) fn suppress_message(&mut self, key: &Key) -> Result<(), ViewError> {
        if let Some(marker) = messages::silence_marker_for(key)
            && self.has_change_feed()
        {
            self.change(&marker, message_write(Bytes::new()))?;
        }
        Ok(())
    }

    fn has_change_feed(&self) -> bool {
        !matches!(self.reader.store().check_change_feed(), Err(StoreError::NotSupported(_)))
    }
}

/// Original names.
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
            return Err(self.limits.too_many_keys());
        }

        self.limits.charge_name(&self.slots, &name.key, name.name().len())?;
        self.long_names.insert(name.key.clone(), name);
        Ok(())
    }

    /// Like [`read_names`], but includes the names of pending writes.
    pub fn original_names(&mut self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, ViewError> {
        let store = Arc::clone(self.reader.store());
        let source = PageSource::Store(&*store, Consistency::Linearizable);
        let stored = self.reader.wait_for(read_names(source, keys))?;
        let pending = keys.iter().map(|key| self.long_names.get(key).map(LongName::name));
        Ok(stored.into_iter().zip(pending).map(|(stored, pending)| stored.or(pending)).collect())
    }

    /// Returns the items that store the names of the keys that get a value.
    pub(super) fn name_writes(&self) -> Vec<Item> {
        self.long_names
            .values()
            .filter(|name| self.pending_value(&name.key).is_some())
            .map(LongName::to_item)
            .collect()
    }
}

/// Function libraries, for which the caller checks the permissions.
///
/// A transaction that only uses the libraries neither locks their entries nor makes them a
/// condition of its commit, so calls never wait for each other. It sees every change that was
/// acknowledged before it began, and finishes with the code that it has read.
impl TransactionView {
    /// Returns the digest of the libraries that the transaction sees. This needs no further read if
    /// the transaction has declared that it calls functions.
    pub fn libraries_digest(&mut self) -> Result<LibrariesDigest, ViewError> {
        let stored = self.read_for_use(&LIBRARIES_DIGEST_KEY)?;
        Ok(LibrariesDigest(stored.unwrap_or_default()))
    }

    /// Returns the libraries with their own digest. They may be newer than an earlier result of
    /// [`Self::libraries_digest`].
    pub fn libraries(&mut self) -> Result<(FunctionLibraries, LibrariesDigest), ViewError> {
        self.require_thread()?;

        let stored = self.read_for_use(&LIBRARIES_KEY)?;
        let libraries = FunctionLibraries::decode(stored.as_deref())?;
        Ok((libraries, LibrariesDigest::of(stored.as_deref())))
    }

    /// Returns the libraries, and makes the commit fail if another transaction has changed them.
    pub fn libraries_for_update(&mut self) -> Result<FunctionLibraries, ViewError> {
        self.require_thread()?;

        let stored = self.read_validated_part(&LIBRARIES_KEY)?;
        Ok(FunctionLibraries::decode(stored.as_deref())?)
    }

    /// Replaces all libraries.
    pub fn write_libraries(&mut self, libraries: &FunctionLibraries) -> Result<(), ViewError> {
        let Some(stored) = libraries.encode() else {
            self.delete_part(&LIBRARIES_KEY)?;
            return self.delete_part(&LIBRARIES_DIGEST_KEY);
        };
        let LibrariesDigest(digest) = LibrariesDigest::of(Some(&stored));

        // The entry also holds the libraries that this request does not change, so its size must
        // not count toward the request's limit.
        self.with_extra_bytes(stored.len() + digest.len(), |view| {
            view.put_part(&LIBRARIES_KEY, stored)?;
            view.put_part(&LIBRARIES_DIGEST_KEY, digest)
        })
    }

    fn read_for_use(&mut self, key: &Key) -> Result<Option<Bytes>, ViewError> {
        // An earlier transaction that shares this commit may have changed the libraries.
        if self.has_pending_write(key) {
            self.current.depend_on_commit();
        }

        // Only a cluster node skips its linearizable read. Its commit must then prove that the
        // entry was current, and such a condition takes no lock there.
        let dependency = if self.validation.may_be_stale() {
            ReadDependency::Revision
        } else {
            ReadDependency::Nothing
        };
        Ok(self.read_value(key, Projection::Full, dependency)?.map(|value| value.bytes))
    }
}

/// Returns the write of an entry that exists only to appear in the change feed.
fn message_write(bytes: Bytes) -> PendingWrite {
    PendingWrite::Put(TransactionValue { bytes, media_type: None, ttl: messages::ttl() })
}
