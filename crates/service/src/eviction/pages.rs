//! Reads and deletes one page of the cache.

use std::sync::Arc;

use futures_util::future::join_all;
use kvstore_storage::SpaceClass;
use kvstore_structures::{
    CollectionSize, ServiceError, limits::RETAINED_READ_KEYS_MAX, part_keys::name_record_key,
    record_sizes,
};
use kvstore_types::{
    CollectionKind, Condition, Consistency, Edit, Entry, Expiry, Item, Key, KeyRange, Mutation,
    Page, Patch, Projection, RangeQuery, Revision, Timestamp, Ttl, WriteBatch,
    limits::REDIS_NAME_BYTES_MAX, redis_names::is_shortened,
};

use crate::{
    Service,
    limits::{
        COLLECTED_NAMES_MAX, ELEMENT_INDEX_BYTES, ENTRY_OVERHEAD_BYTES, EVICTED_KEYS_MAX,
        HIDDEN_ENTRY_BYTES, NAME_GRACE_SECONDS_MIN, PAGED_HEAD_BYTES_MAX,
    },
    scheduler::writes::BatchWriteOutcome,
};

/// The headers of some entries.
pub(super) struct CachePage {
    pub(super) page: Page,
    /// The estimated size of each entry, including its hidden entries.
    pub(super) sizes: Vec<u64>,
    pub(super) has_hidden_entries: bool,
}

impl Service {
    pub(super) async fn read_cache_page(
        &self,
        query: &RangeQuery,
    ) -> Result<CachePage, ServiceError> {
        let page = self.store.read_range(query, Consistency::Linearizable).await?.value;
        let hidden = self.hidden_bytes(&page.entries).await?;

        let has_hidden_entries = hidden.iter().any(|bytes| *bytes > 0);
        let sizes =
            page.entries.iter().zip(hidden).map(|(entry, hidden)| own_bytes(entry) + hidden);
        Ok(CachePage { sizes: sizes.collect(), page, has_hidden_entries })
    }

    /// Estimates the size of the hidden entries that belong to each key.
    async fn hidden_bytes(&self, entries: &[Entry]) -> Result<Vec<u64>, ServiceError> {
        let mut sizes = record_sizes(&*self.store, entries).await?;
        for (entry, size) in entries.iter().zip(&mut sizes) {
            let has_name_record = *size > 0;
            if has_name_record {
                *size += HIDDEN_ENTRY_BYTES;
            }
            // Only a hash that has field TTLs or is paged has the media type of a collection.
            if CollectionKind::of(entry.media_type.as_ref()) == Some(CollectionKind::Hash) {
                *size += back_reference_bytes(entry);
            }
        }

        let mut heads: Vec<(&Entry, &mut u64)> =
            entries.iter().zip(&mut sizes).filter(|(entry, _)| may_be_paged(entry)).collect();
        for chunk in heads.chunks_mut(RETAINED_READ_KEYS_MAX) {
            let keys: Vec<Key> = chunk.iter().map(|(entry, _)| entry.key.clone()).collect();
            for ((_, size), head) in chunk.iter_mut().zip(self.read_retained_each(&keys).await?) {
                // A head that cannot be read counts with its own size, and is evicted like any key.
                if let Ok(Some(head)) = head {
                    **size += self.tree_bytes(&head).await.unwrap_or(0);
                }
            }
        }
        Ok(sizes)
    }

    /// Estimates the size of the parts of a paged collection. Returns `None` for any other entry.
    async fn tree_bytes(&self, head: &Entry) -> Option<u64> {
        let size = CollectionSize::of_entry(head).filter(|size| size.is_paged)?;
        let index_bytes = match CollectionKind::of(head.media_type.as_ref())? {
            CollectionKind::List | CollectionKind::Stream => 0,
            _ => size.length * ELEMENT_INDEX_BYTES,
        };

        let mut groups_bytes = 0;
        if let Some(tree) = size.groups_tree {
            // The stream must stay evictable if its groups cannot be read.
            groups_bytes = self.range_bytes(tree.parts()).await.unwrap_or(0);
        }
        Some(size.bytes + index_bytes + groups_bytes + back_reference_bytes(head))
    }

    async fn range_bytes(&self, range: KeyRange) -> Result<u64, ServiceError> {
        let mut query = RangeQuery { projection: Projection::Header, ..RangeQuery::of(range) };
        let mut bytes = 0;
        loop {
            let page = self.store.read_range(&query, Consistency::Linearizable).await?.value;
            bytes += page.entries.iter().map(own_bytes).sum::<u64>();
            if page.next.is_none() {
                return Ok(bytes);
            }
            query.after = page.next;
        }
    }

    /// Lets the name records of evicted keys expire. The notification of a delete still needs the name,
    /// so a record stays for a few seconds. The name collector handles any record that this misses, but
    /// it could fall behind the writes, which wait for this job.
    pub(super) async fn expire_names_of(&self, evicted: &[Entry]) {
        let shortened: Vec<&Key> = evicted
            .iter()
            .map(|entry| &entry.key)
            .filter(|key| is_shortened(key.as_str()))
            .collect();

        for keys in shortened.chunks(COLLECTED_NAMES_MAX) {
            let batches = keys.iter().filter_map(|key| expiring_name(key)).map(Arc::new);
            join_all(batches.map(|batch| async move {
                self.scheduler.write_ignoring_locks(&batch, SpaceClass::Removal).await.map(drop)
            }))
            .await;
        }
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

            // A slow transaction must not delay the eviction. It validates its reads.
            let batch = Arc::new(batch);
            let outcome = self.scheduler.write_ignoring_locks(&batch, SpaceClass::Removal).await?;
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

/// Estimates the size of a hidden entry whose value is the entry's key, such as an owner record.
fn back_reference_bytes(entry: &Entry) -> u64 {
    entry.key.as_bytes().len() as u64 + HIDDEN_ENTRY_BYTES
}

/// Returns the batch that gives a TTL to a key's name record, unless the key exists.
fn expiring_name(key: &Key) -> Option<WriteBatch> {
    let patch = Patch {
        edit: Edit::Keep,
        expiry: Expiry::Set(Ttl::from_seconds(NAME_GRACE_SECONDS_MIN).ok()),
        // A record has the number of the database and the name.
        value_bytes_max: 1 + REDIS_NAME_BYTES_MAX,
    };
    let record =
        Item { key: name_record_key(key), mutation: Mutation::Patch(patch), condition: None };
    let guard =
        Item { key: key.clone(), mutation: Mutation::Check, condition: Some(Condition::Absent) };
    WriteBatch::new(vec![record, guard], None).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use kvstore_storage::{Budget, SystemClock, TimeLimits};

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
