//! The interface through which a Redis server or a dump file passes its keys to an import.
//! Collections arrive one element at a time, so their size does not affect memory use.

use kvstore_types::{CollectionKind, GroupRecord};

/// A key of a Redis database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RedisKey {
    pub(super) database: u64,
    pub(super) name: Vec<u8>,
    /// The expiry time as a Unix timestamp in milliseconds.
    pub(super) expires_at_millis: Option<i64>,
}

/// The ID of a stream entry: its milliseconds and its sequence number.
pub(super) type StreamEntryId = (u64, u64);

/// An element of a collection.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum RedisElement {
    /// An element of a list or set.
    Member(Vec<u8>),
    /// A field of a hash and its value.
    Field(Vec<u8>, Vec<u8>),
    /// A field of a hash, its value and its deadline in Unix milliseconds, which may have passed.
    ExpiringField(Vec<u8>, Vec<u8>, i64),
    /// A member of a sorted set and its score.
    Scored(Vec<u8>, f64),
    /// An entry of a stream, with alternating fields and values.
    Entry(StreamEntryId, Vec<Vec<u8>>),
}

/// The properties of a collection other than its elements.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CollectionTrailer {
    /// The highest ID that a stream has ever had.
    pub(super) last_id: Option<StreamEntryId>,
}

/// Receives the keys of a source. An error stops the source.
pub(super) trait RedisVisitor {
    fn string(&mut self, key: &RedisKey, value: &[u8]) -> anyhow::Result<()>;

    /// Starts a collection. Calls to [`Self::element`] and one call to [`Self::end`] follow.
    fn begin(&mut self, key: &RedisKey, kind: CollectionKind) -> anyhow::Result<()>;

    /// Adds an element. The elements of lists and streams must arrive in order.
    fn element(&mut self, element: RedisElement) -> anyhow::Result<()>;

    /// Adds part of a stream's consumer groups, after all of its entries.
    fn group_record(&mut self, record: GroupRecord) -> anyhow::Result<()>;

    fn end(&mut self, trailer: CollectionTrailer) -> anyhow::Result<()>;

    /// Reports a key that cannot be imported. `reason` continues the sentence "the key K ...", for
    /// example "has the type ReJSON-RL, which kvstore does not support".
    fn unsupported(&mut self, key: &RedisKey, reason: &str) -> anyhow::Result<()>;

    /// Reports the expiry time of a member of the latest collection, in Unix milliseconds. It can
    /// follow the end of that collection, so only [a first pass](super::member_expiries) uses it.
    fn member_expiry(&mut self, _member: Vec<u8>, _deadline: i64) -> anyhow::Result<()> {
        Ok(())
    }

    /// Adds the source code of a function library.
    fn library(&mut self, _code: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }

    /// Reports, before the first key, that the whole source may be outdated.
    fn incomplete(&mut self, _reason: &str) -> anyhow::Result<()> {
        Ok(())
    }
}
