//! Reads multiple keys from one consistent snapshot.
//!
//! If an entry is the [head](kvstore_structures::CollectionHead) of a hash, a read replaces it with the whole hash
//! as a JSON object.

use kvstore_storage::{Reservation, ReservedRead, StoreError};
use kvstore_structures::{Permission, ServiceError};
use kvstore_types::{
    Consistency, Entry, Key, Projection, Revision,
    limits::{PAGE_BYTES_MAX, READ_KEYS_MAX},
};

use crate::{Session, collections::is_hash_head};

/// The result of reading multiple keys.
#[derive(Debug)]
pub struct ReadManyResult {
    /// The entry for each key in request order, or `None` if the key does not exist.
    pub entries: Vec<Option<Entry>>,
    /// For a stale read, the revision up to which all changes are included. Not every store can
    /// report it.
    pub applied: Option<Revision>,
    /// Whether expired fields of a hash were left out, so that the result must not be cached.
    pub omits_fields: bool,
    /// The memory reservation for the entries, which must be held until they have been sent.
    pub reservation: Reservation,
}

impl Session<'_> {
    /// Reads up to [`READ_KEYS_MAX`] keys from one consistent snapshot.
    ///
    /// # Errors
    /// Fails if there are too many keys, the memory budget is exhausted, or the store fails.
    pub async fn read_many(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<ReadManyResult, ServiceError> {
        self.check_read_keys(keys)?;
        let applied = self.stale_read_revision(consistency);

        let ReservedRead { value: entries, reservation } =
            self.store.read_many(keys, consistency).await?;
        self.check_document_sizes(&entries)?;

        let mut result = ReadManyResult { entries, applied, omits_fields: false, reservation };
        if !self.try_replace_heads(&mut result, consistency).await? {
            result.entries.clear();
            for visible in Box::pin(self.read_documents_together(keys, consistency)).await? {
                result.omits_fields |= visible.as_ref().is_some_and(|visible| visible.omits_fields);
                result.entries.push(visible.map(|visible| visible.entry));
            }
        }
        Ok(result)
    }

    /// Replaces the heads of hashes with their documents. Returns `false` at the first hash that has
    /// changed since its head was read.
    async fn try_replace_heads(
        &self,
        result: &mut ReadManyResult,
        consistency: Consistency,
    ) -> Result<bool, ServiceError> {
        for entry in &mut result.entries {
            let Some(head) = entry.take_if(|entry| is_hash_head(entry)) else { continue };
            let revision = head.header.revision;
            let visible = Box::pin(self.document_of(head, Projection::Full, consistency)).await?;
            result.omits_fields |= visible.as_ref().is_none_or(|visible| visible.omits_fields);
            *entry = visible.map(|visible| visible.entry);

            // A hash whose fields have all expired looks like one that was deleted in the meantime.
            let has_changed = entry.as_ref().is_none_or(|read| read.header.revision != revision);
            if has_changed {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn check_read_keys(&self, keys: &[Key]) -> Result<(), ServiceError> {
        if keys.len() > READ_KEYS_MAX {
            return Err(ServiceError::TooManyKeys { keys: keys.len() });
        }
        keys.iter().try_for_each(|key| self.caller.check_key(Permission::Read, key))
    }

    /// The store's size check counts only the head of each paged hash, so this repeats the check
    /// with the sizes of the full JSON objects. A read of a single key is exempt.
    fn check_document_sizes(&self, entries: &[Option<Entry>]) -> Result<(), ServiceError> {
        if entries.len() <= 1 || !entries.iter().flatten().any(is_hash_head) {
            return Ok(());
        }

        let found = entries.iter().flatten();
        let bytes: u64 =
            found.map(|entry| self.document_size(entry).unwrap_or(entry.header.value_len)).sum();
        let limit = PAGE_BYTES_MAX as u64;
        if bytes > limit {
            return Err(StoreError::TooLarge { limit }.into());
        }
        Ok(())
    }
}
