//! The state of one key within a transaction: the stored entry, the part of it that the transaction
//! depends on, and the pending write.

use bytes::Bytes;
use kvstore_types::{Condition, Entry, Item, Key, MediaType, Mutation, Ttl, Value};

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

/// A pending write, which is the new value or `None` for a delete.
pub(super) type BufferedWrite = Option<TransactionValue>;

#[derive(Clone)]
pub(super) struct KeySlot {
    pub(super) key: Key,
    /// The stored entry, once it has been read.
    pub(super) stored: Option<Option<Entry>>,
    pub(super) dependency: ReadDependency,
    pub(super) change: Option<BufferedWrite>,
    /// The latest pending value that is known to be valid JSON.
    valid_json: Option<Bytes>,
    /// The number of the last job that used the key.
    pub(super) last_job: usize,
    /// The nesting depth of the innermost savepoint whose undo log covers the slot, or 0 for none.
    pub(super) saved_at_depth: u32,
}

impl KeySlot {
    pub(super) const fn new(key: Key, stored: Option<Option<Entry>>) -> Self {
        Self {
            key,
            stored,
            dependency: ReadDependency::Nothing,
            change: None,
            valid_json: None,
            last_job: 0,
            saved_at_depth: 0,
        }
    }

    pub(super) fn entry(&self) -> Option<&Entry> {
        self.stored.as_ref()?.as_ref()
    }

    /// Returns whether the transaction sees no value, or JSON that needs no validation.
    pub(super) fn is_missing_or_valid_json(&self) -> bool {
        let is_json = |it: &Option<MediaType>| it.as_ref().is_some_and(MediaType::is_json);
        let stored_json = self.entry().filter(|entry| is_json(&entry.media_type));
        match &self.change {
            None => self.entry().is_none() || stored_json.is_some(),
            Some(None) => true,
            // These buffers are kept alive, so no other value can have their address.
            Some(Some(value)) => {
                let mut valid =
                    self.valid_json.iter().chain(stored_json.and_then(|it| it.value.as_ref()));
                is_json(&value.media_type)
                    && valid.any(|bytes| std::ptr::eq(&**bytes, &*value.bytes))
            }
        }
    }

    pub(super) fn mark_as_valid_json(&mut self) {
        self.valid_json = self.change.iter().flatten().next().map(|value| value.bytes.clone());
    }

    pub(super) fn into_item(self) -> Option<Item> {
        let is_valid = self.is_missing_or_valid_json();
        let header = self.stored.flatten().map(|entry| entry.header);
        let condition = match (self.dependency, header) {
            (ReadDependency::Nothing, _) => None,
            (_, None) => Some(Condition::Absent),
            (ReadDependency::Presence, Some(_)) => Some(Condition::Present),
            (ReadDependency::Revision, Some(header)) => Some(Condition::Revision(header.revision)),
        };
        let mutation = match self.change {
            None => condition.map(|_| Mutation::Check)?,
            Some(None) => Mutation::Delete,
            Some(Some(TransactionValue { bytes, media_type, ttl })) => {
                let value = match media_type {
                    None => bytes.into(),
                    _ if is_valid => Value::from_stored(bytes, media_type),
                    _ => Value::new(bytes.clone(), media_type).unwrap_or_else(|_| bytes.into()),
                };
                let depends_on_revision = self.dependency == ReadDependency::Revision;
                let current_expiry =
                    header.filter(|_| depends_on_revision).and_then(|it| it.expires_at);
                // An update keeps the expiry without sending it as an absolute time, which a leader
                // of an earlier version could not decode.
                if ttl.is_some() && ttl == current_expiry.map(Ttl::until) {
                    Mutation::Update { value }
                } else {
                    Mutation::Put { value, ttl }
                }
            }
        };

        Some(Item { key: self.key, mutation, condition })
    }
}
