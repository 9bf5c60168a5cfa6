//! Reads and decodes the records in the storage engine. The callers are responsible for the entry
//! cache and for changes that have not been written back.

use std::borrow::Borrow;

use bytes::Bytes;
use kvstore_storage::{Budget, EngineError, ReservedRead, ResponseReservation};
use kvstore_types::{Entry, Key, Projection, Timestamp};

use crate::{
    entry_cache::key_state::CachedKeyState,
    limits::LOOKUP_KEYS_MAX,
    tables::{
        ReadMode, StorageEngine, Table,
        layout::{EntryRecord, value_key},
    },
    util::mapped,
};

/// Larger values bypass the block cache. One such value would evict hundreds of small ones, and the
/// allocator would keep its memory tied to the thread that read it.
const CACHED_VALUE_BYTES_MAX: u64 = 256 << 10;

pub(super) fn entry(key: &Key, record: &EntryRecord<'_>, value: Option<Bytes>) -> Entry {
    Entry { key: key.clone(), header: record.header, media_type: record.media_type(), value }
}

/// A storage snapshot and the mode in which to read it.
pub(super) struct ReadView<'a, T: StorageEngine> {
    pub(super) storage: &'a T,
    pub(super) snapshot: T::Snapshot<'a>,
    pub(super) mode: ReadMode,
}

impl<'a, T: StorageEngine> ReadView<'a, T> {
    pub(super) fn stored(&self, key: &Key) -> Result<Option<T::Value<'a>>, EngineError> {
        self.storage.get(Table::Entries, key.as_bytes(), Some(&self.snapshot), self.mode)
    }

    /// Returns the value of a record, whether it is stored inline or out of line.
    pub(super) fn value(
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

    /// Completes a read with the keys that were not in memory. Calls `on_read` for each entry that
    /// it reads from the storage engine.
    pub(super) fn get_many(
        &self,
        read: PartialRead<'_>,
        on_read: impl Fn(&Entry),
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let PartialRead { mut entries, mut reservation, unknown, now } = read;
        let (keys, indexes): (Vec<&Key>, Vec<usize>) = unknown.into_iter().unzip();

        let mut indexes = indexes.into_iter();
        for_each_record(self.storage, &keys, Some(&self.snapshot), self.mode, |key, record| {
            // The keys are visited in order, so the next index belongs to this key.
            let Some(slot) = indexes.next().and_then(|index| entries.get_mut(index)) else {
                return Err(EngineError::Read(format!("the response has no place for key {key}")));
            };
            let Some(record) = record.filter(|record| record.header.is_live(now)) else {
                return Ok(());
            };

            reservation.reserve(key, record.header.value_len)?;
            let value = self.value(key, &record)?;
            let found = slot.insert(entry(key, &record, Some(value)));
            on_read(found);
            Ok(())
        })?;
        Ok(reservation.attach(entries))
    }
}

/// A read of several keys that has only the entries that are in memory so far.
pub(super) struct PartialRead<'a> {
    entries: Vec<Option<Entry>>,
    reservation: ResponseReservation,
    /// The keys that must be read from the storage engine, with their indexes in `entries`.
    unknown: Vec<(&'a Key, usize)>,
    now: Timestamp,
}

impl<'a> PartialRead<'a> {
    /// Looks up each key with `find`, which returns `None` if the key's state is not in memory.
    /// `find` may copy a value, so memory for each entry is reserved before the next lookup.
    pub(super) fn new(
        keys: &'a [Key],
        now: Timestamp,
        budget: &Budget,
        find: impl Fn(&Key) -> Option<CachedKeyState>,
    ) -> Result<Self, EngineError> {
        let mut reservation = ResponseReservation::new(budget);
        let mut entries = Vec::with_capacity(keys.len());
        let mut unknown = Vec::new();

        for key in keys {
            let state = find(key);
            if state.is_none() {
                unknown.push((key, entries.len()));
            }

            let found = state.and_then(|state| state.into_live_entry(key, Projection::Full, now));
            if let Some(entry) = &found {
                reservation.reserve(key, entry.header.value_len)?;
            }
            entries.push(found);
        }
        Ok(Self { entries, reservation, unknown, now })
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
