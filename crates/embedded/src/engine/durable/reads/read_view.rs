//! Reads and decodes the records in the storage engine. The callers are responsible for the entry
//! cache and for changes that have not been written back.

use std::borrow::Borrow;

use bytes::Bytes;
use kvstore_storage::EngineError;
use kvstore_types::{Entry, Key, Timestamp};

use crate::{
    limits::LOOKUP_KEYS_MAX,
    read_tier::ReadTier,
    tables::{ReadMode, StorageEngine, Table, entry_record::EntryRecord, layout::value_key},
    util::mapped,
};

/// Larger values bypass the block cache. One such value would evict hundreds of small ones, and the
/// allocator would keep its memory tied to the thread that read it.
const CACHED_VALUE_BYTES_MAX: u64 = 256 << 10;

pub(crate) fn entry(key: &Key, record: &EntryRecord<'_>, value: Option<Bytes>) -> Entry {
    Entry { key: key.clone(), header: record.header, media_type: record.media_type(), value }
}

/// A storage snapshot and the mode in which to read it.
pub(super) struct ReadView<'a, T: StorageEngine> {
    pub(crate) storage: &'a T,
    pub(crate) snapshot: T::Snapshot<'a>,
    pub(super) mode: ReadMode,
}

impl<'a, T: StorageEngine> ReadView<'a, T> {
    pub(crate) fn stored(&self, key: &Key) -> Result<Option<T::Value<'a>>, EngineError> {
        self.storage.get(Table::Entries, key.as_bytes(), Some(&self.snapshot), self.mode)
    }

    /// Returns the value of a record, whether it is stored inline or out of line.
    pub(crate) fn value(
        &self,
        key: &Key,
        EntryRecord { header, inline, .. }: &EntryRecord<'_>,
    ) -> Result<Bytes, EngineError> {
        if let Some(value) = inline {
            return Ok(Bytes::copy_from_slice(value));
        }

        let mode = if self.mode == ReadMode::Cached && header.value_len > CACHED_VALUE_BYTES_MAX {
            ReadMode::Uncached
        } else {
            self.mode
        };
        let stored_key = value_key(key, header.revision);
        let Some(stored) =
            self.storage.get(Table::Values, &stored_key, Some(&self.snapshot), mode)?
        else {
            return Err(EngineError::Corrupt(format!(
                "the value of key {key} at revision {} is missing",
                header.revision
            )));
        };

        if stored.len() as u64 != header.value_len {
            return Err(EngineError::Corrupt(format!(
                "the value of key {key} has {} bytes instead of {}",
                stored.len(),
                header.value_len
            )));
        }

        Ok(mapped::copy(&stored))
    }
}

/// Decodes a key's record. Returns `None` if the record is missing or has expired.
pub(super) fn decode_live_record<'a>(
    key: &Key,
    stored: Option<&'a [u8]>,
    now: Timestamp,
) -> Result<Option<EntryRecord<'a>>, EngineError> {
    Ok(decode_record(key, stored)?.filter(|record| record.header.is_live(now)))
}

pub(super) fn decode_record<'a>(
    key: &Key,
    stored: Option<&'a [u8]>,
) -> Result<Option<EntryRecord<'a>>, EngineError> {
    stored.map(EntryRecord::decode).transpose().map_err(|error| corrupt_record_error(key, &error))
}

/// Calls `visit` with the record of each key in order, even if the record has expired.
pub(super) fn for_each_record<T: StorageEngine>(
    storage: &T,
    keys: &[impl Borrow<Key>],
    snapshot: Option<&T::Snapshot<'_>>,
    mode: ReadMode,
    mut visit: impl FnMut(&Key, Option<EntryRecord<'_>>) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    for chunk in keys.chunks(LOOKUP_KEYS_MAX) {
        let chunk_keys = chunk.iter().map(Borrow::borrow);
        let key_bytes: Vec<&[u8]> = chunk_keys.clone().map(Key::as_bytes).collect();

        let records = storage.get_many(Table::Entries, &key_bytes, snapshot, mode)?;
        for (key, stored) in chunk_keys.zip(records) {
            visit(key, decode_record(key, stored.as_deref())?)?;
        }
    }
    Ok(())
}

fn corrupt_record_error(key: &Key, error: &kvstore_types::DecodeError) -> EngineError {
    EngineError::Corrupt(format!("the record of key {key}: {error}"))
}

/// The time at which to evaluate expiry if expired entries must be found too.
pub(super) const BEFORE_ANY_EXPIRY: Timestamp = Timestamp::ZERO;

/// Returns how the storage engine may serve a read of this tier. `Cached` may block on the disk,
/// and adds what it reads to the block cache.
pub(super) fn read_mode(tier: ReadTier) -> ReadMode {
    if tier == ReadTier::Disk { ReadMode::Cached } else { ReadMode::MemoryOnly }
}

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
