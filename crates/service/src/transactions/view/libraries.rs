//! Reads and changes the [function libraries](crate::redis::function_libraries) in a transaction.
//! The caller checks the permissions.
//!
//! A transaction that only uses the libraries neither locks their entries nor makes them a
//! condition of its commit, so calls never wait for each other. It sees every change that was
//! acknowledged before it began, and finishes with the code that it has read.

use bytes::Bytes;
use kvstore_types::{Key, Projection};

use super::{TransactionView, slot::ReadDependency};
use crate::{
    FunctionLibraries, LibrariesDigest, ViewError,
    collections::{LIBRARIES_DIGEST_KEY, LIBRARIES_KEY},
};

impl TransactionView {
    /// Returns the digest of the libraries that the transaction sees. This needs no further read if
    /// the transaction has set [`crate::TransactionSpec::calls_functions`].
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
        let is_pending = self.find_slot(key).is_some_and(|slot| !slot.change.is_unchanged());
        self.usage.may_see_others |= is_pending;

        // Only a cluster node skips its linearizable read. Its commit must then prove that the
        // entry was current, and such a condition takes no lock there.
        let dependency =
            if self.may_be_stale { ReadDependency::Revision } else { ReadDependency::Nothing };
        Ok(self.read_value(key, Projection::Full, dependency)?.map(|value| value.bytes))
    }
}
