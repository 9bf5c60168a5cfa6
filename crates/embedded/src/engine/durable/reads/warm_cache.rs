//! Loads several keys into the entry cache with one batched lookup in the storage engine.
//!
//! Each lookup needs a *ticket* from the cache. A later write of the key invalidates the ticket, so
//! a slow reader cannot cache an outdated state. A value above 4 KiB is stored *out of line*, apart
//! from the key's record, and takes a second lookup.

use kvstore_storage::{Budget, EngineError};
use kvstore_types::{Key, Projection};

use super::{cached_storage::BEFORE_ANY_EXPIRY, read_view::for_each_record};
use crate::{
    engine::durable::database::DatabaseGeneration,
    entry_cache::dirty_index::FillTicket,
    limits::SMALL_VALUE_BYTES_MAX,
    log::commit_record::is_out_of_line,
    read_tier::ReadTier,
    tables::{ReadMode, StorageEngine},
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    pub(crate) fn uncached_keys(&self, keys: &[Key]) -> Vec<Key> {
        keys.iter().filter(|key| self.ticket_for_lookup(key).is_some()).cloned().collect()
    }

    /// Loads the keys that are not cached yet with one batched lookup.
    pub(crate) fn warm_cache(
        &self,
        keys: &[Key],
        projection: Projection,
    ) -> Result<(), EngineError> {
        let (keys, tickets): (Vec<&Key>, Vec<FillTicket>) =
            keys.iter().filter_map(|key| Some((key, self.ticket_for_lookup(key)?))).unzip();

        let mut tickets = tickets.iter();
        let mut out_of_line = Vec::new();
        for_each_record(&self.storage, &keys, None, ReadMode::Cached, |key, record| {
            // The keys are visited in order, and each has a ticket.
            if let Some(ticket) = tickets.next() {
                self.fill_cache(ticket, key, record.as_ref());
            }

            let value_len = record.map_or(0, |record| record.header.value_len);
            let is_wanted = projection == Projection::Full;
            if is_wanted && is_out_of_line(value_len) && value_len <= SMALL_VALUE_BYTES_MAX as u64 {
                out_of_line.push(key.clone());
            }
            Ok(())
        })?;

        // Reading an out-of-line value offers it to the cache. Each value is dropped before the
        // next is read, so the reads use an unlimited budget.
        for key in &out_of_line {
            self.get_out_of_line(key, BEFORE_ANY_EXPIRY, ReadTier::Disk, &Budget::default())?;
        }
        Ok(())
    }

    /// Returns a ticket for filling the cache if only a lookup in the storage engine can find the
    /// state of a key.
    fn ticket_for_lookup(&self, key: &Key) -> Option<FillTicket> {
        let ticket = self.cache.ticket_if_missing(key)?;
        let is_known_missing = self.storage.lacks_entry(key.as_bytes());
        if is_known_missing { None } else { Some(ticket) }
    }
}
