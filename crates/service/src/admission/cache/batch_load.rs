//! Divides the bytes of a batch between the cache and the durable data.

use kvstore_storage::{CacheSettings, SpaceClass};
use kvstore_structures::part_keys::is_part;
use kvstore_types::{Mutation, WriteBatch};

use crate::limits::IDEMPOTENCY_RECORD_BYTES;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BatchLoad {
    pub(super) cache_bytes: u64,
    pub(super) durable_bytes: u64,
    pub(super) has_cache_keys: bool,
    /// Whether the batch stores hidden entries that may belong to the cache.
    pub(super) has_cache_parts: bool,
    /// Whether the batch writes, deletes or checks a key outside the cache.
    pub(super) has_durable_keys: bool,
}

impl BatchLoad {
    pub(super) fn of(batch: &WriteBatch, class: SpaceClass, cache: &CacheSettings) -> Self {
        let mut load = Self::default();
        let mut part_bytes = 0;

        for item in batch.items() {
            let adds_nothing = class == SpaceClass::Removal
                || matches!(item.mutation, Mutation::Delete | Mutation::Check);
            let bytes = if adds_nothing { 0 } else { item.weight() as u64 };

            if cache.covers(item.key.as_str()) {
                load.has_cache_keys |= item.mutation != Mutation::Check;
                load.cache_bytes += bytes;
            } else if is_part(item.key.as_str()) {
                part_bytes += bytes;
            } else {
                load.has_durable_keys = true;
                load.durable_bytes += bytes;
            }
        }

        // A part does not name its collection. If it may belong to either kind, both counts include it,
        // because they only need to be upper bounds.
        if load.cache_bytes > 0 {
            load.cache_bytes += part_bytes;
            load.has_cache_parts = part_bytes > 0;
        }
        if load.cache_bytes == 0 || load.durable_bytes > 0 {
            load.durable_bytes += part_bytes;
        }

        if batch.idempotency().is_some() && class != SpaceClass::Removal {
            load.durable_bytes += IDEMPOTENCY_RECORD_BYTES;
        }
        load
    }

    pub(super) const fn is_mixed(self) -> bool {
        self.cache_bytes > 0 && self.has_durable_keys
    }
}
