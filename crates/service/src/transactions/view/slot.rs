//! The state of one key within a transaction: the stored entry, the part of it that the transaction
//! depends on, and the pending write.

use bytes::Bytes;
use kvstore_types::{
    Condition, Entry, Header, Item, Key, MediaType, Mutation, Projection, Ttl, Value,
};

/// A value and its expiry, as a transaction sees them.
#[derive(Debug, Clone, Default)]
pub struct TransactionValue {
    pub bytes: Bytes,
    /// The media type. If it is JSON but the bytes are not valid JSON, the value is stored without
    /// a media type.
    pub media_type: Option<MediaType>,
    /// The expiry, if any.
    pub ttl: Option<Ttl>,
}

impl TransactionValue {
    pub(super) fn from_entry(entry: &Entry) -> Self {
        Self {
            bytes: entry.value.clone().unwrap_or_default(),
            media_type: entry.media_type.clone(),
            ttl: entry.header.expires_at.map(Ttl::until),
        }
    }
}

/// The part of the stored entry that the transaction depends on. It becomes a condition of the
/// commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReadDependency {
    Nothing,
    Presence,
    Revision,
}

impl ReadDependency {
    /// Returns the condition that the entry with this header, or its absence, is unchanged.
    const fn condition(self, header: Option<&Header>) -> Option<Condition> {
        match (self, header) {
            (Self::Nothing, _) => None,
            (_, None) => Some(Condition::Absent),
            (Self::Presence, Some(_)) => Some(Condition::Present),
            (Self::Revision, Some(header)) => Some(Condition::Revision(header.revision)),
        }
    }
}

/// The state of a key in the store, as far as the transaction has read it.
#[derive(Clone)]
pub(super) enum StoredEntry {
    Unread,
    Absent,
    Present(Entry),
}

impl From<Option<Entry>> for StoredEntry {
    fn from(entry: Option<Entry>) -> Self {
        entry.map_or(Self::Absent, Self::Present)
    }
}

/// The change that the commit will apply to a key.
#[derive(Clone)]
pub(super) enum PendingWrite {
    Unchanged,
    Delete,
    Put(TransactionValue),
}

impl PendingWrite {
    pub(super) const fn is_unchanged(&self) -> bool {
        matches!(self, Self::Unchanged)
    }

    /// Returns the value that will be stored, if any.
    pub(crate) const fn value(&self) -> Option<&TransactionValue> {
        match self {
            Self::Put(value) => Some(value),
            Self::Unchanged | Self::Delete => None,
        }
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.value().map_or(0, |value| value.bytes.len())
    }
}

#[derive(Clone)]
pub(super) struct KeySlot {
    pub(crate) key: Key,
    pub(super) stored: StoredEntry,
    pub(super) dependency: ReadDependency,
    pub(super) change: PendingWrite,
    /// The latest pending value that is known to be valid JSON.
    valid_json: Option<Bytes>,
    /// The number of the last job that used the key, or 0 for none.
    pub(super) last_job: usize,
    /// The nesting depth of the innermost savepoint whose undo log covers the slot, or 0 for none.
    pub(super) saved_at_depth: u32,
}

impl KeySlot {
    pub(crate) const fn new(key: Key) -> Self {
        Self {
            key,
            stored: StoredEntry::Unread,
            dependency: ReadDependency::Nothing,
            change: PendingWrite::Unchanged,
            valid_json: None,
            last_job: 0,
            saved_at_depth: 0,
        }
    }

    /// Returns the stored entry, if it has been read and exists.
    pub(crate) const fn entry(&self) -> Option<&Entry> {
        match &self.stored {
            StoredEntry::Present(entry) => Some(entry),
            StoredEntry::Unread | StoredEntry::Absent => None,
        }
    }

    /// Returns whether the store must be read before the slot can serve this projection.
    pub(super) fn needs_read(&self, projection: Projection) -> bool {
        match &self.stored {
            StoredEntry::Unread => true,
            StoredEntry::Absent => false,
            StoredEntry::Present(entry) => projection == Projection::Full && entry.value.is_none(),
        }
    }

    /// Returns whether the transaction sees no value, or JSON that needs no validation.
    pub(super) fn is_missing_or_valid_json(&self) -> bool {
        match &self.change {
            PendingWrite::Unchanged => match self.entry() {
                Some(entry) => is_json(entry.media_type.as_ref()),
                None => true,
            },
            PendingWrite::Delete => true,
            PendingWrite::Put(value) => {
                is_json(value.media_type.as_ref()) && self.is_validated_buffer(&value.bytes)
            }
        }
    }

    /// Returns whether `bytes` is the very buffer of a value that is known to be valid JSON. The slot
    /// keeps those buffers alive, so no other value can have their address.
    fn is_validated_buffer(&self, bytes: &[u8]) -> bool {
        let mut validated = [self.valid_json.as_deref(), self.stored_json()].into_iter().flatten();
        validated.any(|buffer| std::ptr::eq(buffer, bytes))
    }

    fn stored_json(&self) -> Option<&[u8]> {
        let entry = self.entry()?;
        if is_json(entry.media_type.as_ref()) { entry.value.as_deref() } else { None }
    }

    pub(super) fn mark_as_valid_json(&mut self) {
        self.valid_json = self.change.value().map(|value| value.bytes.clone());
    }

    /// Returns the key's item in the commit, or `None` if there is nothing to write or check.
    pub(super) fn into_item(self) -> Option<Item> {
        let is_valid_json = self.is_missing_or_valid_json();
        let header = self.entry().map(|entry| entry.header);
        let condition = self.dependency.condition(header.as_ref());

        let mutation = match self.change {
            PendingWrite::Unchanged if condition.is_none() => return None,
            PendingWrite::Unchanged => Mutation::Check,
            PendingWrite::Delete => Mutation::Delete,
            PendingWrite::Put(TransactionValue { bytes, media_type, ttl }) => {
                let value = match media_type {
                    None => bytes.into(),
                    Some(_) if is_valid_json => Value::from_stored(bytes, media_type),
                    Some(_) => validated_value(bytes, media_type),
                };

                // An update keeps the expiry without sending it as an absolute time, which a leader
                // of an earlier version could not decode.
                let current_ttl = header.and_then(|header| header.expires_at).map(Ttl::until);
                let is_header_checked = self.dependency == ReadDependency::Revision;
                let keeps_expiry = ttl.is_some() && ttl == current_ttl;
                if is_header_checked && keeps_expiry {
                    Mutation::Update { value }
                } else {
                    Mutation::Put { value, ttl }
                }
            }
        };

        Some(Item { key: self.key, mutation, condition })
    }
}

fn is_json(media_type: Option<&MediaType>) -> bool {
    media_type.is_some_and(MediaType::is_json)
}

/// Builds the value to store. It loses its media type if the bytes are not valid for that type.
fn validated_value(bytes: Bytes, media_type: Option<MediaType>) -> Value {
    Value::new(bytes.clone(), media_type).unwrap_or_else(|_| bytes.into())
}
