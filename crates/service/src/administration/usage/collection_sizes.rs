//! Measures the collections among a page of keys. A collection's [head](kvstore_structures::CollectionHead) records
//! its length and size, so only the heads, consumer groups and samples of large hashes are read.

use std::sync::Arc;

use kvstore_structures::{
    Caller, Collection, CollectionSize, GroupsSize, ServiceError, TransactionView, ViewError,
};
use kvstore_types::{CollectionKind, Consistency, Entry, Key, escape};

use crate::{
    Session,
    collections::is_hash_head,
    limits::{UNLIMITED_RETRIES, USAGE_GROUPS_MAX, USAGE_HEADS_PER_READ, USAGE_SAMPLE_BYTES},
};

/// The sizes of a collection's elements and of its consumer groups.
#[derive(Default)]
pub(super) struct CollectionSizes {
    /// This is `None` unless the entry is a collection.
    pub(super) elements: Option<CollectionSize>,
    pub(super) groups: GroupsSize,
    /// The effort of measuring: 1 for a sample of a hash, and 1 for each consumer group.
    cost: u64,
}

impl Session<'_> {
    /// Returns the sizes of each entry in order. They are empty unless the entry is a collection.
    /// The result ends early if the entries have many consumer groups or large hashes.
    pub(super) async fn collection_sizes(
        &self,
        entries: &[Entry],
    ) -> Result<Vec<CollectionSizes>, ServiceError> {
        let mut sizes = Vec::with_capacity(entries.len());
        let mut total_cost = 0;
        let collections: Vec<_> = (entries.iter().enumerate())
            .filter(|(_, entry)| CollectionKind::of(entry.media_type.as_ref()).is_some())
            .collect();

        for chunk in collections.chunks(USAGE_HEADS_PER_READ) {
            let keys: Vec<_> = chunk.iter().map(|(_, entry)| entry.key.clone()).collect();
            let read = self.store.read_many(&keys, Consistency::Linearizable).await?;

            for ((index, _), head) in chunk.iter().zip(&read.value) {
                let Some(head) = head else { continue };
                let size = self.measure_collection(head).await?;
                total_cost += size.cost;

                // The entries since the previous collection have no sizes.
                sizes.resize_with(*index, CollectionSizes::default);
                sizes.push(size);
                if total_cost >= USAGE_GROUPS_MAX {
                    return Ok(sizes);
                }
            }
            tokio::task::yield_now().await;
        }

        sizes.resize_with(entries.len(), CollectionSizes::default);
        Ok(sizes)
    }

    async fn measure_collection(&self, head: &Entry) -> Result<CollectionSizes, ServiceError> {
        let mut sizes = CollectionSizes::default();
        let Some(mut elements) = CollectionSize::of_entry(head) else { return Ok(sizes) };

        // The head of a hash counts JSON escapes that are not stored, so a sample estimates them.
        if is_hash_head(head) && is_worth_sampling(&elements) {
            let escapes = self.read_escape_bytes(&head.key).await?;
            elements.bytes = elements.bytes.saturating_sub(escapes);
            sizes.cost += 1;
        }

        let has_consumer_groups = elements.grouped_last_id.is_some();
        if has_consumer_groups {
            sizes.groups = self.groups_size(head).await?;
            sizes.cost += sizes.groups.groups.max(1);
        }

        sizes.elements = Some(elements);
        Ok(sizes)
    }

    async fn read_escape_bytes(&self, key: &Key) -> Result<u64, ServiceError> {
        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let key = key.clone();
        let read = self.read_snapshot(
            caller,
            keys,
            UNLIMITED_RETRIES,
            move |view: &mut TransactionView| escape_bytes(view, &key),
        );
        Ok(read.await??)
    }
}

/// Sampling small hashes or huge fields would make the scan read most of the data. The hash must
/// therefore fill at least one sample, and its average field must be smaller than one.
const fn is_worth_sampling(hash: &CollectionSize) -> bool {
    let size_in_samples = hash.bytes / USAGE_SAMPLE_BYTES;
    size_in_samples >= 1 && size_in_samples < hash.length
}

/// Estimates the bytes of JSON escapes that a hash's head counts, although they are not stored.
fn escape_bytes(view: &mut TransactionView, key: &Key) -> Result<u64, ViewError> {
    let hash = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        // The hash has been replaced since its head was read.
        Err(ViewError::WrongType) => return Ok(0),
        hash => hash?,
    };

    let mut sampled_bytes = 0;
    let mut sampled_escapes = 0;
    hash.visit_all(view, |element| {
        for field in element.fields() {
            let json = serde_json::Value::from(&*escape::to_text(&field)).to_string();
            let quoted_length = field.len() + "\"\"".len();
            sampled_bytes += (json.len() + ",".len()) as u64;
            sampled_escapes += json.len().saturating_sub(quoted_length) as u64;
        }
        sampled_bytes < USAGE_SAMPLE_BYTES
    })?;

    // The whole hash is assumed to have the same share of escapes as the sample.
    let total_bytes = hash.paged_bytes().unwrap_or(0);
    Ok(total_bytes.saturating_mul(sampled_escapes) / sampled_bytes.max(1))
}
