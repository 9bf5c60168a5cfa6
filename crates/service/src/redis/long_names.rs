//! The original names of Redis keys that are stored under a [shortened](redis_names) name.
//!
//! A name that does not fit into a key is *shortened* to its beginning and a hash of the whole
//! name. A *name record* is a hidden entry whose value is the database number, as one byte,
//! followed by the original name. Only listings and notifications read the name. A key without a
//! record is listed under its shortened name.
//!
//! A garbage collector gives a TTL to the records of keys that no longer exist. Every write that
//! uses the original name therefore stores the record in the same batch, without checking whether
//! the record exists. Such a check could race with the collector. The cost of storing the record is
//! proportional to the size of the request, which contains the name.

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvstore_storage::{RejectionReason, Store, StoreError};
use kvstore_types::{
    Consistency, Entry, Item, Key, Mutation, Projection, Value,
    redis_names::{self, is_shortened},
};

use crate::{collections::name_record_key, limits::NAMES_PER_READ_MAX};

/// A shortened key and its original name.
#[derive(Debug, Clone)]
pub struct LongName {
    pub(crate) key: Key,
    record: Bytes,
}

impl LongName {
    /// Returns `None` unless `key` is the shortened form of `name`.
    #[must_use]
    #[inline]
    pub fn new(key: &Key, name: &[u8]) -> Option<Self> {
        let text = key.as_str();
        if !is_shortened(text) || !redis_names::is_original_name(text, name) {
            return None;
        }

        let (database, _) = redis_names::split_database(text);
        Some(Self { key: key.clone(), record: [&[database], name].concat().into() })
    }

    /// Returns the original name, which follows the database number in the record.
    #[must_use]
    pub fn name(&self) -> Bytes {
        self.record.slice(1..)
    }

    pub(crate) fn from_record(entry: &Entry) -> Result<Self, StoreError> {
        Self::decode(entry).ok_or_else(|| {
            StoreError::Corrupt(format!("the name record {:?} is invalid", entry.key))
        })
    }

    fn decode(entry: &Entry) -> Option<Self> {
        let record = entry.value.clone()?;
        let (database, name) = record.split_first()?;
        let key = Key::new(&redis_names::stored_key(*database, name)?).ok()?;

        let is_record_of_key = name_record_key(&key) == entry.key;
        is_record_of_key.then_some(Self { key, record })
    }

    pub(crate) fn record(&self) -> Value {
        self.record.clone().into()
    }

    /// Returns the write of the record. Returns `None` while a node of the cluster runs a version
    /// without collections, because that version would show hidden entries to clients.
    pub(crate) fn to_item(&self, store: &dyn Store) -> Option<Item> {
        store.supports_collections().then(|| Item {
            key: name_record_key(&self.key),
            mutation: Mutation::Put { value: self.record(), ttl: None },
            condition: None,
        })
    }
}

/// Returns the original names of the leading keys of `keys`, with `None` for a key that is not
/// shortened or has no record. The result covers at least one key, but is shorter than `keys` if
/// one read cannot fetch all records. The caller must then ask again for the remaining keys.
pub(crate) async fn read_names(
    store: &dyn Store,
    keys: &[Key],
    consistency: Consistency,
) -> Result<Vec<Option<Bytes>>, StoreError> {
    let mut records = read_first_records(store, keys, consistency).await?.into_iter();

    let mut names = Vec::new();
    for key in keys {
        if !is_shortened(key.as_str()) {
            names.push(None);
            continue;
        }

        // The result ends before the first shortened key that the read did not cover.
        let Some(record) = records.next() else { break };
        let name = record.as_ref().map(LongName::from_record).transpose()?;
        names.push(name.as_ref().map(LongName::name));
    }
    Ok(names)
}

/// Returns the size of each key's name record, or 0 if it has none, without reading the names.
pub(crate) async fn record_sizes(
    store: &dyn Store,
    entries: &[Entry],
) -> Result<Vec<u64>, StoreError> {
    // In a store with one order for all writes, a node that has returned a key has also applied the
    // key's name record. The caller has read the keys from this node, so a stale read is enough.
    let is_local = store.capabilities().store_wide_order;
    let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };

    let mut sizes = Vec::with_capacity(entries.len());
    for entries in entries.chunks(NAMES_PER_READ_MAX) {
        let reads = entries.iter().map(|Entry { key, .. }| async move {
            if !is_shortened(key.as_str()) {
                return Ok(0);
            }
            let record = store.read(&name_record_key(key), Projection::Header, consistency).await?;
            Ok::<_, StoreError>(record.map_or(0, |record| record.header.value_len))
        });
        sizes.extend(try_join_all(reads).await?);
    }
    Ok(sizes)
}

/// Reads the records of the first shortened keys. If they need too much memory, it reads fewer.
async fn read_first_records(
    store: &dyn Store,
    keys: &[Key],
    consistency: Consistency,
) -> Result<Vec<Option<Entry>>, StoreError> {
    let mut count = NAMES_PER_READ_MAX;
    loop {
        let shortened = keys.iter().filter(|key| is_shortened(key.as_str()));
        let record_keys: Vec<Key> = shortened.take(count).map(name_record_key).collect();
        if record_keys.is_empty() {
            return Ok(Vec::new());
        }

        match store.read_many(&record_keys, consistency).await {
            Err(error) if count > 1 && needs_too_much_memory(&error) => {
                count = record_keys.len().div_ceil(4)
            }
            read => return Ok(read?.value),
        }
    }
}

fn needs_too_much_memory(error: &StoreError) -> bool {
    matches!(error, StoreError::TooLarge { .. })
        || error.rejection_reason() == Some(RejectionReason::MemoryFull)
}
