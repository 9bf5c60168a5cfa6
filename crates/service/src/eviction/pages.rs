//! Reads and deletes one page of the cache.

use std::sync::Arc;

use kvstore_storage::SpaceClass;
use kvstore_structures::{CollectionSize, ServiceError, limits::RETAINED_READ_KEYS_MAX};
use kvstore_types::{
    CollectionKind, Consistency, Entry, Key, Page, RangeQuery, Revision, Timestamp, WriteBatch,
};

use crate::{
    Service,
    limits::{ELEMENT_INDEX_BYTES, ENTRY_OVERHEAD_BYTES, EVICTED_KEYS_MAX, PAGED_HEAD_BYTES_MAX},
    scheduler::writes::BatchWriteOutcome,
};

/// The headers of some entries.
pub(super) struct CachePage {
    pub(super) page: Page,
    /// The estimated size of each entry, including the elements of a collection.
    pub(super) sizes: Vec<u64>,
    /// Whether the page has a collection whose elements only the garbage collector deletes.
    pub(super) has_trees: bool,
}

impl Service {
    pub(super) async fn read_cache_page(
        &self,
        query: &RangeQuery,
    ) -> Result<CachePage, ServiceError> {
        let page = self.store.read_range(query, Consistency::Linearizable).await?.value;
        let mut sizes: Vec<u64> = page.entries.iter().map(own_bytes).collect();
        let mut has_trees = false;

        let mut heads: Vec<(&Entry, &mut u64)> =
            page.entries.iter().zip(&mut sizes).filter(|(entry, _)| may_be_paged(entry)).collect();
        for chunk in heads.chunks_mut(RETAINED_READ_KEYS_MAX) {
            let keys: Vec<Key> = chunk.iter().map(|(entry, _)| entry.key.clone()).collect();
            for ((_, size), head) in chunk.iter_mut().zip(self.read_retained_each(&keys).await?) {
                // A head that cannot be read counts with its own size, and is evicted like any key.
                if let Some(bytes) = head.ok().flatten().as_ref().and_then(tree_bytes) {
                    **size += bytes;
                    has_trees = true;
                }
            }
        }
        Ok(CachePage { page, sizes, has_trees })
    }

    /// Deletes those entries that are unchanged since they were listed at the revision `applied`, and
    /// passes the number of deleted keys to `count`.
    pub(super) async fn delete_unchanged(
        &self,
        entries: &[Entry],
        applied: Revision,
        count: impl Fn(u64),
    ) -> Result<(), ServiceError> {
        let mut batches: Vec<Vec<Entry>> =
            entries.chunks(EVICTED_KEYS_MAX).map(Vec::from).collect();

        while let Some(mut entries) = batches.pop() {
            // No entry has expired at time zero, so each one must still have its revision.
            let page = Page { entries: entries.clone(), next: None, applied };
            let batch = WriteBatch::deleting_unchanged(page, Timestamp::ZERO)
                .map_err(|_| ServiceError::unexpected_outcome())?;

            // A transaction may hold the locks while it waits for this eviction. It validates its reads.
            let claim = SpaceClass::Removal.into();
            let outcome = self.scheduler.write_ignoring_locks(&Arc::new(batch), claim).await?;
            let BatchWriteOutcome::ConditionFailed(mut failed) = outcome else {
                count(entries.len() as u64);
                continue;
            };

            failed.sort_unstable_by_key(|failed| failed.index);
            let mut indexes = 0..;
            entries.retain(|_| {
                let index = indexes.next();
                failed.binary_search_by_key(&index, |failed| Some(failed.index)).is_err()
            });

            // Halving makes the next conflict less likely while clients overwrite the oldest keys.
            let second_half = entries.split_off(entries.len() / 2);
            batches.extend([entries, second_half].into_iter().filter(|half| !half.is_empty()));
        }
        Ok(())
    }
}

fn own_bytes(entry: &Entry) -> u64 {
    entry.key.as_bytes().len() as u64 + entry.header.value_len + ENTRY_OVERHEAD_BYTES
}

fn may_be_paged(entry: &Entry) -> bool {
    entry.header.value_len <= PAGED_HEAD_BYTES_MAX
        && CollectionKind::of(entry.media_type.as_ref()).is_some()
}

/// Estimates the size of the parts of a paged collection. Returns `None` for any other entry.
fn tree_bytes(head: &Entry) -> Option<u64> {
    let size = CollectionSize::of_entry(head).filter(|size| size.is_paged)?;
    let index_bytes = match CollectionKind::of(head.media_type.as_ref())? {
        CollectionKind::List | CollectionKind::Stream => 0,
        _ => size.length * ELEMENT_INDEX_BYTES,
    };
    Some(size.bytes + index_bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use kvstore_storage::{Budget, SystemClock, TimeLimits};
    use kvstore_types::{Item, KeyRange, Mutation};

    use super::*;
    use crate::ServiceLimits;

    async fn put(service: &Service, numbers: impl Iterator<Item = usize>) {
        let item = |number| Item {
            key: Key::new(&format!("k{number:03}")).unwrap(),
            mutation: Mutation::Put { value: vec![1].into(), ttl: None },
            condition: None,
        };
        let batch = WriteBatch::new(numbers.map(item).collect(), None).unwrap();
        service.store.write(Arc::new(batch)).await.unwrap();
    }

    #[tokio::test]
    async fn key_that_is_rewritten_after_its_listing_is_not_evicted() {
        for step in [1, 2, 7, 100] {
            let store = kvstore_embedded::open_memory(Arc::new(SystemClock::default()), None);
            let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
            let service = Service::new(store.unwrap(), Budget::default(), limits);
            let all = RangeQuery::of(KeyRange::all());

            put(&service, 0..100).await;
            let listed = service.read_cache_page(&all).await.unwrap().page;
            put(&service, (0..100).step_by(step)).await;

            let evicted = AtomicU64::new(0);
            let count = |keys| _ = evicted.fetch_add(keys, Ordering::Relaxed);
            service.delete_unchanged(&listed.entries, listed.applied, count).await.unwrap();

            let left = service.read_cache_page(&all).await.unwrap().page.entries;
            let rewritten = listed.entries.iter().step_by(step);
            assert!(left.iter().map(|entry| &entry.key).eq(rewritten.map(|entry| &entry.key)));
            assert_eq!(evicted.into_inner() as usize, 100 - left.len());
        }
    }
}
