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
use kvstore_storage::StoreError;
use kvstore_types::{
    Entry, Item, Key, Mutation, Value,
    redis_names::{self, is_shortened},
};

use super::part_keys::name_record_key;

/// A shortened key and its original name.
#[derive(Debug, Clone)]
pub struct LongName {
    pub key: Key,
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

    pub fn from_record(entry: &Entry) -> Result<Self, StoreError> {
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

    pub fn record(&self) -> Value {
        self.record.clone().into()
    }

    /// Returns the write of the record.
    pub fn to_item(&self) -> Item {
        Item {
            key: name_record_key(&self.key),
            mutation: Mutation::Put { value: self.record(), ttl: None },
            condition: None,
        }
    }
}
