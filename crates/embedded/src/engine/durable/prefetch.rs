//! Reads the headers and values that a write batch needs, before it reaches the committer.

use std::thread;

use foldhash::HashMap;
use kvstore_storage::{Budget, EngineError, reserve_for_patch};
use kvstore_types::{Header, Item, Key, WriteBatch};

use super::{database::DatabaseGeneration, read::read_mode, read_view::for_each_record};
use crate::{
    engine::{PrefetchedHeaders, ReadTier},
    limits::{PREFETCH_THREAD_KEYS_MIN, PREFETCH_THREADS_MAX},
    tables::StorageEngine,
};

type Headers = Result<Vec<Option<Header>>, EngineError>;

impl<T: StorageEngine> DatabaseGeneration<T> {
    pub(super) fn prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<PrefetchedHeaders, EngineError> {
        // A page that is not above this revision may come from an earlier generation.
        if let Some((as_of, listed)) = batch.listed_headers()
            && as_of > self.inherited_revision
        {
            let (headers, values) =
                (listed.iter().copied().map(Some).collect(), HashMap::default());
            return Ok(PrefetchedHeaders { generation: self.generation, as_of, headers, values });
        }
        // Read the position first. The headers may or may not reflect later changes, and the
        // committer checks for those.
        let as_of = self.position().revision;
        let headers = self.stored_headers(batch.items(), tier)?;
        let mut values = HashMap::default();
        for (key, patch) in batch.patches() {
            if let Some(value) = self.stored_value_if_present(key, tier, budget)? {
                values.insert(key.clone(), reserve_for_patch(budget, patch, value)?);
            }
        }
        Ok(PrefetchedHeaders { generation: self.generation, as_of, headers, values })
    }

    /// Like [`Self::stored_header`] for each item, with batched lookups for the uncached keys.
    fn stored_headers(&self, items: &[Item], tier: ReadTier) -> Headers {
        let (mut headers, mut missing) = (Vec::with_capacity(items.len()), Vec::new());
        for Item { key, .. } in items {
            let cached = self.cache.peek_header(key);
            if cached.is_none() && !self.storage.lacks_entry(key.as_bytes()) {
                if tier == ReadTier::Cache {
                    return Err(EngineError::WouldBlock);
                }
                missing.push((key, headers.len()));
            }
            headers.push(cached.flatten());
        }
        // Neighboring keys share blocks, so they should be in the same lookup.
        missing.sort_unstable();
        let (keys, indexes): (Vec<&Key>, Vec<usize>) = missing.into_iter().unzip();
        for (index, found) in indexes.into_iter().zip(self.look_up_in_parallel(&keys, tier)?) {
            if let Some(header) = headers.get_mut(index) {
                *header = found;
            }
        }
        Ok(headers)
    }

    fn look_up_in_parallel(&self, keys: &[&Key], tier: ReadTier) -> Headers {
        let threads = (keys.len() / PREFETCH_THREAD_KEYS_MIN).min(PREFETCH_THREADS_MAX);
        if threads < 2 {
            return self.look_up(keys, tier);
        }
        thread::scope(|scope| {
            let parts = Vec::from_iter(keys.chunks(keys.len().div_ceil(threads)).map(|keys| {
                (keys, thread::Builder::new().spawn_scoped(scope, || self.look_up(keys, tier)))
            }));
            let mut headers = Vec::with_capacity(keys.len());
            for (keys, thread) in parts {
                // If a thread could not start or has panicked, this one does its work.
                let found = thread.ok().and_then(|thread| thread.join().ok());
                headers.extend(found.unwrap_or_else(|| self.look_up(keys, tier))?);
            }
            Ok(headers)
        })
    }

    fn look_up(&self, keys: &[&Key], tier: ReadTier) -> Headers {
        let mut headers = Vec::with_capacity(keys.len());
        for_each_record(&self.storage, keys, None, read_mode(tier), |_, record| {
            headers.push(record.map(|record| record.header));
            Ok(())
        })?;
        Ok(headers)
    }
}
