//! Reads the headers and values that a write batch needs, before it reaches the committer.

use foldhash::HashMap;
use kvstore_storage::{Budget, EngineError, reserve_for_patch};
use kvstore_types::{Header, Item, Key, WriteBatch};

use super::{cached_storage::read_mode, read_view::for_each_record};
use crate::{
    engine::{PartialPrefetch, PrefetchedHeaders, durable::database::DatabaseGeneration},
    entry_cache::key_state::CachedHeader,
    read_tier::ReadTier,
    tables::StorageEngine,
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Reads the values that the batch's patches need, and the headers that are cached. The result
    /// lists the keys whose headers must still be read with [`Self::stored_headers`].
    pub(crate) fn start_prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<PartialPrefetch, EngineError> {
        let generation = self.generation;
        let mut values = HashMap::default();

        // A batch that deletes the keys from one page of a listing carries their headers from that
        // page, so it needs no reads. The headers are ignored if the page may have been read before
        // a Raft snapshot replaced the database. Only a revision above `inherited_revision` rules
        // that out.
        if let Some((as_of, listed)) = batch.listed_headers()
            && as_of > self.inherited_revision
        {
            let headers = listed.iter().copied().map(Some).collect();
            let known = PrefetchedHeaders { generation, as_of, headers, values };
            return Ok(PartialPrefetch::new(known, Vec::new()));
        }

        // Read the position first. The headers may or may not reflect later changes, and the
        // committer checks for those.
        let as_of = self.position().revision;

        // Read the values first, because reading a value also caches its header.
        for (key, patch) in batch.patches() {
            if let Some(value) = self.stored_value_if_present(key, tier, budget)? {
                values.insert(key.clone(), reserve_for_patch(budget, patch, value)?);
            }
        }

        let mut headers = Vec::with_capacity(batch.items().len());
        let mut missing = Vec::new();
        for (index, Item { key, .. }) in batch.items().iter().enumerate() {
            let header = match self.cache.peek_header(key) {
                CachedHeader::Present(header) => Some(header),
                CachedHeader::Absent => None,
                CachedHeader::Unknown => {
                    if !self.storage.lacks_entry(key.as_bytes()) {
                        missing.push((key, index));
                    }
                    // For a key in `missing`, this is a placeholder until its header has been read.
                    None
                }
            };
            headers.push(header);
        }

        Ok(PartialPrefetch::new(PrefetchedHeaders { generation, as_of, headers, values }, missing))
    }

    pub(crate) fn stored_headers(
        &self,
        keys: &[Key],
        tier: ReadTier,
    ) -> Result<Vec<Option<Header>>, EngineError> {
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }

        let mut headers = Vec::with_capacity(keys.len());
        for_each_record(&self.storage, keys, None, read_mode(tier), |_, record| {
            headers.push(record.map(|record| record.header));
            Ok(())
        })?;
        Ok(headers)
    }
}
