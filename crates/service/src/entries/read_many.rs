//! Reads multiple keys, either from one consistent snapshot or independently.
//!
//! The entry of a *paged* hash is only a *head*, because its fields are stored separately. A read
//! replaces the head with the whole hash as a JSON *document*.

use futures_util::future::join_all;
use kvstore_storage::{EngineError, Reservation, ReservedRead, ResponseReservation, StoreError};
use kvstore_types::{
    Consistency, Entry, Key, Projection, Revision,
    limits::{PAGE_BYTES_MAX, READ_KEYS_MAX},
};

use crate::{
    Permission, ServiceError, Session,
    collections::is_hash_head,
    limits::{DOCUMENT_ATTEMPTS_MAX, INDEPENDENT_READS_MAX},
};

/// The result of reading multiple keys.
#[derive(Debug)]
pub struct ReadManyResult {
    /// The entry for each key in request order, or `None` if the key does not exist.
    pub entries: Vec<Option<Entry>>,
    /// For a stale read, the revision up to which all changes are included. Not every store can
    /// report it.
    pub applied: Option<Revision>,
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

        let mut attempts = 0;
        loop {
            let ReservedRead { value: mut entries, reservation } =
                self.store.read_many(keys, consistency).await?;
            self.check_document_sizes(&entries)?;

            // If a paged hash changes during the last attempt too, it is returned in a newer state
            // than the other entries.
            attempts += 1;
            let accepts_newer = attempts == DOCUMENT_ATTEMPTS_MAX;
            let is_complete = self.replace_heads(&mut entries, consistency, accepts_newer).await?;
            if is_complete {
                return Ok(ReadManyResult { entries, applied, reservation });
            }
        }
    }

    /// Replaces the heads of paged hashes with their documents. Unless `accepts_newer` is set, this
    /// stops and returns `false` at the first hash that has changed since its head was read.
    async fn replace_heads(
        &self,
        entries: &mut [Option<Entry>],
        consistency: Consistency,
        accepts_newer: bool,
    ) -> Result<bool, ServiceError> {
        for entry in entries {
            let Some(head) = entry.take_if(|entry| is_hash_head(entry)) else { continue };
            let revision = head.header.revision;
            *entry = Box::pin(self.document_of(head, Projection::Full, consistency)).await?;

            let has_changed = entry.as_ref().is_none_or(|read| read.header.revision != revision);
            if has_changed && !accepts_newer {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads each key like [`Self::read_value`], so the reads use the same caches and do not wait
    /// for range scans. The entries can come from different states of the store.
    ///
    /// # Errors
    /// Fails like [`Self::read_many`].
    pub async fn read_independently(
        &self,
        keys: &[Key],
        mut consistency: Consistency,
    ) -> Result<ReadManyResult, ServiceError> {
        self.check_read_keys(keys)?;
        let applied = self.stale_read_revision(consistency);

        let mut memory = ResponseReservation::new(self.budget());
        let mut entries = Vec::with_capacity(keys.len());
        for chunk in keys.chunks(INDEPENDENT_READS_MAX) {
            let reads =
                chunk.iter().map(|key| self.store.start_read(key, Projection::Full, consistency));

            // Wait for all reads even after an error. An abandoned read would still hold its memory
            // when the client repeats the reads singly.
            for read in join_all(reads).await {
                let entry = match read? {
                    Some(head) if is_hash_head(&head) => {
                        Box::pin(self.document_of(head, Projection::Full, consistency)).await?
                    }
                    entry => entry,
                };

                if let Some(Entry { key, value: Some(value), .. }) = &entry {
                    let reserved = memory.reserve(key, value.len() as u64);
                    reserved.map_err(|error| StoreError::from(EngineError::from(error)))?;
                }
                entries.push(entry);
            }

            // After one read barrier, a cluster node's own data is recent enough.
            if self.store.capabilities().store_wide_order {
                consistency = Consistency::Stale;
            }
        }

        let ReservedRead { value: entries, reservation } = memory.attach(entries);
        Ok(ReadManyResult { entries, applied, reservation })
    }

    fn check_read_keys(&self, keys: &[Key]) -> Result<(), ServiceError> {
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
