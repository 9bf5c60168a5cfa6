//! A `CommitRecord` describes the effects of a commit group, which is a set of write batches that
//! are made durable together. The record is stored in the log and applied to the state.
//!
//! The record contains effects instead of requests, so applying it involves no conditions, clocks,
//! limits or reads. This makes replay fast and guarantees that different versions of the program
//! reach the same state.

mod codec;
#[cfg(test)]
mod tests;

use kvstore_storage::{Position, is_message_key};
use kvstore_types::{Header, IdempotencyKey, IdempotencyRecord, Key, Revision, Timestamp, Value};

pub(crate) use self::codec::add_values;

/// Values larger than this are stored out of line, separately from their entries. This limit is
/// part of the storage format, because deletes use it to locate the value.
pub(crate) const INLINE_BYTES_MAX: u64 = 4 << 10;

/// The name of the metadata that carries a cluster's receipts, which tell a node that the requests
/// it forwarded to the leader were committed. This metadata is logged but not stored. Earlier
/// versions store its latest value without interpreting it.
pub const RECEIPTS_META_KEY: &str = "receipts";

/// Returns whether a value of this length is stored out of line.
pub(crate) const fn is_out_of_line(value_len: u64) -> bool {
    value_len > INLINE_BYTES_MAX
}

/// Returns the stored size of an idempotency record and its entry in the eviction queue.
pub(crate) fn idempotency_bytes(key: &str, record_len: usize) -> u32 {
    const PREFIX_BYTES: usize = 1;
    const TIMESTAMP_BYTES: usize = 8;

    let record_key_len = PREFIX_BYTES + key.len();
    let queue_key_len = PREFIX_BYTES + TIMESTAMP_BYTES + key.len();
    u32::try_from(record_key_len + record_len + queue_key_len).unwrap_or(u32::MAX)
}

/// The effects of a commit group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CommitRecord {
    /// The position of the store after this record.
    pub position: Position,
    /// The total size of all idempotency records after this record.
    pub idempotency_bytes: u64,
    /// The key changes in batch order. A key appears once for each batch that changed it.
    pub keys: Vec<KeyChange>,
    pub idempotency_changes: Vec<IdempotencyChange>,
    /// Named metadata values to store.
    pub meta: Vec<(String, Vec<u8>)>,
}

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    pub key: Key,
    /// The previous entry, even if it had expired, so that its value and its expiry index entry can
    /// be deleted.
    pub before: Option<PreviousEntry>,
    pub after: NewState,
}

/// The fields of an entry that are needed to locate all of its stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreviousEntry {
    pub(crate) revision: Revision,
    pub(crate) expires_at: Option<Timestamp>,
    /// Whether the value is stored separately from the entry's record.
    pub(crate) is_out_of_line: bool,
}

/// The new state of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewState {
    Put(Header, Value),
    /// Deleted by the batch with this revision.
    Deleted(Revision),
    /// Deleted by the expiry sweeper instead of a batch.
    Expired,
}

/// A change to an idempotency record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdempotencyChange {
    /// The record is stored. `replaced` is the timestamp of the expired record that it replaces, if
    /// any.
    Inserted { key: IdempotencyKey, record: IdempotencyRecord, replaced: Option<Timestamp> },
    /// The record is deleted because it expired or the size limit was exceeded.
    Evicted { key: IdempotencyKey, stamp: Timestamp },
}

/// How a store keeps published messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageStorage {
    /// A message leaves its key empty, so it is neither written to the tables nor deleted later.
    /// `PUBLISH` to many channels needs this.
    LogOnly,
    /// A message is an entry like any other. A cluster needs this, because its nodes must reach the
    /// same state, and those of version 0.2.0 store messages.
    Entries,
}

impl KeyChange {
    /// Returns the entry that the key has once the change is applied.
    #[inline]
    pub(crate) fn stored_entry(&self, messages: MessageStorage) -> Option<(Header, &Value)> {
        let NewState::Put(header, value) = &self.after else { return None };

        let is_log_only = messages == MessageStorage::LogOnly && is_message_key(self.key.as_str());
        if is_log_only { None } else { Some((*header, value)) }
    }

    /// Returns the revision of the batch that made the change, or `None` for an expiry, which
    /// belongs to no batch.
    pub(crate) const fn batch_revision(&self) -> Option<Revision> {
        match &self.after {
            NewState::Put(header, _) => Some(header.revision),
            NewState::Deleted(revision) => Some(*revision),
            NewState::Expired => None,
        }
    }
}

impl CommitRecord {
    /// Returns the earliest expiry time among the entries that this record writes.
    pub fn first_expiry(&self) -> Option<Timestamp> {
        let expiries = self.keys.iter().filter_map(|change| match &change.after {
            NewState::Put(header, _) => header.expires_at,
            NewState::Deleted(_) | NewState::Expired => None,
        });
        expiries.min()
    }

    /// Returns the memory that the record uses apart from the bytes of its keys, values and
    /// metadata. For small writes, this is several times the size of the encoded record.
    pub fn overhead_bytes(&self) -> usize {
        const fn allocated<T>(list: &Vec<T>) -> usize {
            list.capacity() * size_of::<T>()
        }

        let recorded_items = self.idempotency_changes.iter().map(|change| match change {
            IdempotencyChange::Inserted { record, .. } => allocated(&record.items),
            IdempotencyChange::Evicted { .. } => 0,
        });

        size_of::<Self>()
            + allocated(&self.keys)
            + allocated(&self.idempotency_changes)
            + allocated(&self.meta)
            + recorded_items.sum::<usize>()
    }

    /// Returns whether the record changes nothing except the position.
    pub(crate) const fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.idempotency_changes.is_empty() && self.meta.is_empty()
    }
}
