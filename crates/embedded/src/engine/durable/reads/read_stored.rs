//! Reads the stored header or value of a key even if the entry has expired, because a write that
//! replaces an entry must know what is really stored.
//!
//! A `ReadTier` limits how far a read may go. A read that would have to go further fails with
//! `WouldBlock`.

use bytes::Bytes;
use kvstore_storage::{Budget, EngineError};
use kvstore_types::{Entry, Header, Key, Projection, Value};

use super::{
    cached_storage::{BEFORE_ANY_EXPIRY, read_mode},
    read_view::{ReadView, decode_live_record, decode_record},
};
use crate::{
    engine::durable::database::DatabaseGeneration,
    entry_cache::key_state::CachedHeader,
    read_tier::ReadTier,
    tables::{ReadMode, StorageEngine, Table},
};

/// Reads a value directly from the storage engine, whether or not it has expired.
pub(crate) fn read_stored_value<T: StorageEngine>(
    storage: &T,
    key: &Key,
) -> Result<Option<Bytes>, EngineError> {
    let view = ReadView { storage, snapshot: storage.snapshot(), mode: ReadMode::Uncached };
    let stored = view.stored(key)?;
    decode_live_record(key, stored.as_deref(), BEFORE_ANY_EXPIRY)?
        .map(|record| view.value(key, &record))
        .transpose()
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Returns the header stored for a key, even if the entry has expired.
    pub(crate) fn stored_header(
        &self,
        key: &Key,
        tier: ReadTier,
    ) -> Result<Option<Header>, EngineError> {
        match self.cache.peek_header(key) {
            CachedHeader::Present(header) => return Ok(Some(header)),
            CachedHeader::Absent => return Ok(None),
            CachedHeader::Unknown => {}
        }

        if self.storage.lacks_entry(key.as_bytes()) {
            return Ok(None);
        }
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }

        let stored = self.storage.get(Table::Entries, key.as_bytes(), None, read_mode(tier))?;
        Ok(decode_record(key, stored.as_deref())?.map(|record| record.header))
    }

    /// Returns the value of an existing key, even if it has expired. The caller must account for
    /// its memory.
    pub(crate) fn stored_value(&self, key: &Key) -> Result<Value, EngineError> {
        let value = self.stored_value_if_present(key, ReadTier::Disk, &Budget::default())?;
        value.ok_or_else(|| EngineError::Corrupt(format!("the value of key {key} is missing")))
    }

    pub(super) fn stored_value_if_present(
        &self,
        key: &Key,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Value>, EngineError> {
        let entry = self.get(key, Projection::Full, BEFORE_ANY_EXPIRY, tier, budget)?;
        let Some(Entry { value: Some(bytes), media_type, .. }) = entry else { return Ok(None) };
        Ok(Some(Value::from_stored(bytes, media_type)))
    }
}
