//! The state of one key within a transaction: what the store has, what the result depends on, and the pending write.

use bytes::Bytes;
use kvstore_types::{Condition, Entry, Item, Key, MediaType, Mutation, Ttl, Value};

/// A value with its expiry, as a transaction sees it.
#[derive(Debug, Clone, Default)]
pub struct Content {
    /// The value.
    pub bytes: Bytes,
    /// Its type. Bytes that are called JSON and are none are stored without one.
    pub media_type: Option<MediaType>,
    /// When it expires.
    pub ttl: Option<Ttl>,
}

impl Content {
    pub(super) fn of(entry: &Entry) -> Self {
        Self {
            bytes: entry.value.clone().unwrap_or_default(),
            media_type: entry.media_type.clone(),
            ttl: entry.header.expires_at.map(Ttl::until),
        }
    }
}

/// The part of the stored entry that a result depends on. It becomes a condition of the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependence {
    Nothing,
    Presence,
    Revision,
}

/// A pending write: the new content, or `None` for a delete.
pub(super) type Change = Option<Content>;

pub(super) struct Slot {
    pub(super) key: Key,
    /// The stored entry, once it has been read.
    pub(super) stored: Option<Option<Entry>>,
    pub(super) dependence: Dependence,
    pub(super) change: Option<Change>,
    /// The number of the last job that used the key.
    pub(super) last_job: usize,
}

impl Slot {
    pub(super) const fn new(key: Key, stored: Option<Option<Entry>>) -> Self {
        Self { key, stored, dependence: Dependence::Nothing, change: None, last_job: 0 }
    }

    pub(super) fn entry(&self) -> Option<&Entry> {
        self.stored.as_ref()?.as_ref()
    }

    pub(super) fn into_item(self) -> Option<Item> {
        let header = self.stored.flatten().map(|entry| entry.header);
        let condition = match (self.dependence, header) {
            (Dependence::Nothing, _) => None,
            (_, None) => Some(Condition::Absent),
            (Dependence::Presence, Some(_)) => Some(Condition::Present),
            (Dependence::Revision, Some(header)) => Some(Condition::Revision(header.revision)),
        };
        let mutation = match self.change {
            None => condition.map(|_| Mutation::Check)?,
            Some(None) => Mutation::Delete,
            Some(Some(Content { bytes, media_type, ttl })) => {
                let value = Value::new(bytes.clone(), media_type).unwrap_or_else(|_| bytes.into());
                let kept = header
                    .filter(|_| self.dependence == Dependence::Revision)
                    .and_then(|header| header.expires_at);
                // An update needs no deadline, which a leader of an earlier version does not read.
                if ttl.is_some() && ttl == kept.map(Ttl::until) {
                    Mutation::Update { value }
                } else {
                    Mutation::Put { value, ttl }
                }
            }
        };
        Some(Item { key: self.key, mutation, condition })
    }
}
