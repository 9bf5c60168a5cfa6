//! Defines `Entry`, the data stored under a key, and `Header`, the metadata of an entry.

use bytes::Bytes;

use crate::{
    Key, MediaType, Timestamp, Value, ValueParts,
    encoding::{DecodeError, Reader, Writer},
};

/// The position of a change in the history of a store. Each applied batch gets one revision.
/// Revisions are never reused, and they increase strictly for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision(pub u64);

impl Revision {
    /// Returns the next revision.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl std::fmt::Display for Revision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The metadata of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// Starts at 1 when the entry is created and increases by one with each update.
    pub version: u64,
    /// The revision of the batch that last wrote the entry.
    pub revision: Revision,
    /// The creation time, according to the store clock.
    pub created_at: Timestamp,
    /// The time of the last write, according to the store clock. It increases with every update.
    pub updated_at: Timestamp,
    /// The expiry time. Once the store clock reaches it, all reads and writes treat the entry as
    /// missing.
    pub expires_at: Option<Timestamp>,
    /// Length of the value in bytes.
    pub value_len: u64,
}

impl Header {
    /// Returns whether the entry has not yet expired when the store clock reads `now`.
    #[must_use]
    pub fn is_live(&self, now: Timestamp) -> bool {
        self.expires_at.is_none_or(|at| now < at)
    }

    /// Appends the encoded header to `out`. The header has no format byte, because the enclosing
    /// record has one.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.version);
        out.put_varint(self.revision.0);
        out.put_time(self.created_at);
        out.put_time(self.updated_at);
        // Zero encodes "no expiry". No real expiry is at or before the epoch, because an expiry is
        // always later than the timestamp of a write.
        out.put_time(self.expires_at.unwrap_or(Timestamp::ZERO));
        out.put_varint(self.value_len);
    }

    /// Decodes a header and advances `bytes` past it.
    ///
    /// # Errors
    /// Fails if the input is truncated or contains a number that is out of range.
    pub fn decode(bytes: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            version: bytes.take_varint()?,
            revision: Revision(bytes.take_varint()?),
            created_at: bytes.take_time()?,
            updated_at: bytes.take_time()?,
            expires_at: Some(bytes.take_time()?).filter(|at| *at != Timestamp::ZERO),
            value_len: bytes.take_varint()?,
        })
    }
}

/// A key with its metadata and value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Key,
    /// The version, revision and timestamps.
    pub header: Header,
    /// The media type of the value, if it has one.
    pub media_type: Option<MediaType>,
    /// The value, or `None` if only the header was requested ([`Projection::Header`]).
    pub value: Option<Bytes>,
}

impl Entry {
    /// Creates an entry with a value.
    #[must_use]
    pub fn new(key: Key, header: Header, value: Value) -> Self {
        let ValueParts { bytes, media_type } = value.into_parts();
        Self { key, header, media_type, value: Some(bytes) }
    }

    /// Creates an entry. If `value` is `None`, the entry has neither a value nor a media type.
    #[must_use]
    pub fn with_optional_value(key: Key, header: Header, value: Option<Value>) -> Self {
        match value {
            Some(value) => Self::new(key, header, value),
            None => Self { key, header, media_type: None, value: None },
        }
    }

    /// Returns the value with its media type, or `None` if only the header was read.
    #[must_use]
    pub fn into_value(self) -> Option<ValueParts> {
        Some(ValueParts { bytes: self.value?, media_type: self.media_type })
    }
}

/// Selects the parts of an entry that a read returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Projection {
    /// The header and the value.
    #[default]
    Full,
    /// Only the header, which avoids loading large values.
    Header,
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the read started.
    #[default]
    Linearizable,
    /// The read may be served from this node's local state, which can be out of date.
    Stale,
}
