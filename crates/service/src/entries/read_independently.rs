//! Reads multiple keys without a common snapshot.

use futures_util::future::join_all;
use kvstore_storage::{EngineError, ReservedRead, ResponseReservation, StoreError};
use kvstore_structures::ServiceError;
use kvstore_types::{Consistency, Entry, Key, Projection};

use super::read_many::ReadManyResult;
use crate::{Session, collections::is_hash_head, limits::INDEPENDENT_READS_MAX};

impl Session<'_> {
    /// Reads each key like [`Self::read_value`], so the reads use the same caches and do not wait
    /// for range scans. The entries can come from different states of the store.
    ///
    /// # Errors
    /// Fails like [`Self::read_many`].
    pub async fn read_independently(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<ReadManyResult, ServiceError> {
        self.check_read_keys(keys)?;
        let applied = self.stale_read_revision(consistency);

        let mut memory = ResponseReservation::new(self.budget());
        let mut entries = Vec::with_capacity(keys.len());
        let mut omits_fields = false;
        let mut chunk_consistency = consistency;
        for chunk in keys.chunks(INDEPENDENT_READS_MAX) {
            let reads = chunk
                .iter()
                .map(|key| self.store.start_read(key, Projection::Full, chunk_consistency));

            // Wait for all reads even after an error. An abandoned read would still hold its memory
            // when the client repeats the reads singly.
            for read in join_all(reads).await {
                // The fields of a large hash are stored separately, and must be assembled.
                let entry = match read? {
                    Some(head) if is_hash_head(&head) => {
                        let read = self.document_of(head, Projection::Full, consistency);
                        let visible = Box::pin(read).await?;
                        omits_fields |= visible.as_ref().is_none_or(|visible| visible.omits_fields);
                        visible.map(|visible| visible.entry)
                    }
                    entry => entry,
                };

                if let Some(Entry { key, value: Some(value), .. }) = &entry {
                    let reserved = memory.reserve(key, value.len() as u64);
                    reserved.map_err(|error| StoreError::from(EngineError::from(error)))?;
                }
                entries.push(entry);
            }

            chunk_consistency = self.store.consistency_after(consistency);
        }

        let ReservedRead { value: entries, reservation } = memory.attach(entries);
        Ok(ReadManyResult { entries, applied, omits_fields, reservation })
    }
}
