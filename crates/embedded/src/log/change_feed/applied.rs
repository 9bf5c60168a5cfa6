//! An applied log record in the form that watchers read. A record that is cached in memory also has
//! a key index, which all watchers share.

use std::sync::OnceLock;

use bytes::Bytes;
use kvstore_types::{FeedCursor, Value};

use crate::log::{
    change_feed::key_index::{KeyIndex, scan_for_prefix},
    commit_record::{CommitRecord, KeyChange, NewState},
    wal::{LogOffset, RecordId},
};

/// Below this number of changes, a linear scan is as fast as an index search.
const INDEXED_CHANGES_MIN: usize = 16;
/// The approximate size of a change without its value.
const CHANGE_BYTES: usize = 256;

/// A log record that has been applied.
pub(super) struct AppliedRecord {
    pub(super) id: RecordId,
    /// The incarnation of the record before this one.
    pub(super) predecessor_incarnation: u64,
    pub(super) keys: Vec<KeyChange>,
    /// Whether the values that readers need are present. If not, all values are empty.
    pub(super) has_values: bool,
    /// The offset at which the next record starts.
    pub(super) next: LogOffset,
    search: PrefixSearch,
}

enum PrefixSearch {
    /// The record has a single watcher, so an index would not pay off.
    Scan,
    /// The first search builds the index.
    Indexed(OnceLock<KeyIndex>),
}

impl AppliedRecord {
    /// Creates a record for a single watcher, without a key index.
    pub(super) const fn new(
        id: RecordId,
        predecessor_incarnation: u64,
        keys: Vec<KeyChange>,
        next: LogOffset,
    ) -> Self {
        Self {
            id,
            predecessor_incarnation,
            keys,
            has_values: true,
            next,
            search: PrefixSearch::Scan,
        }
    }

    /// Returns the cursor after this record in the history of `store`.
    pub(super) const fn end(&self, store: u32) -> FeedCursor {
        cursor_after(store, self.id, self.next)
    }

    /// Copies a record for sharing between watchers. Omits the values if they would exceed
    /// `bytes_max`, and returns `None` if the record is still too large.
    pub(super) fn shared_copy(
        id: RecordId,
        predecessor_incarnation: u64,
        changes: &CommitRecord,
        next: LogOffset,
        bytes_max: u64,
    ) -> Option<Self> {
        let key_bytes: usize =
            changes.keys.iter().map(|change| CHANGE_BYTES + change.key.as_bytes().len()).sum();
        let header_bytes = CHANGE_BYTES + key_bytes;
        if header_bytes as u64 > bytes_max {
            return None;
        }

        let value_bytes: usize = changes.values().map(Bytes::len).sum();
        let has_values = (header_bytes + value_bytes) as u64 <= bytes_max;
        let keys = changes.keys.iter().map(|change| copy_change(change, has_values)).collect();

        Some(Self {
            id,
            predecessor_incarnation,
            keys,
            has_values,
            next,
            search: PrefixSearch::Indexed(OnceLock::new()),
        })
    }

    /// Returns the approximate memory size.
    pub(super) fn bytes(&self) -> u64 {
        (CHANGE_BYTES + self.keys.iter().map(change_bytes).sum::<usize>()) as u64
    }

    /// Returns the indexes of the changes whose keys start with `prefix`, in commit order and
    /// starting at index `from`.
    pub(super) fn matching_indexes(&self, prefix: &str, from: usize) -> Vec<usize> {
        let is_index_faster = !prefix.is_empty() && self.keys.len() >= INDEXED_CHANGES_MIN;
        if is_index_faster && let PrefixSearch::Indexed(index) = &self.search {
            let index = index.get_or_init(|| KeyIndex::new(&self.keys));
            return index.search(&self.keys, prefix, from);
        }

        scan_for_prefix(&self.keys, prefix, from)
    }
}

/// Returns the cursor after the record `id`. `store` identifies the store that issues the cursor,
/// and `next` is the location of the following record in the log files. The cursor's `changes`
/// counts the changes already read from that following record, so it starts at 0.
pub(super) const fn cursor_after(store: u32, id: RecordId, next: LogOffset) -> FeedCursor {
    FeedCursor {
        store,
        record: id.number,
        run: id.incarnation,
        changes: 0,
        place: (next.segment, next.offset),
    }
}

/// Copies a change. The value of the copy is empty unless `keeps_value` is set.
fn copy_change(change: &KeyChange, keeps_value: bool) -> KeyChange {
    let after = match &change.after {
        NewState::Put(header, value) => {
            // Copy the bytes, because they may be a slice that would keep a large request body
            // alive.
            let bytes =
                if keeps_value { Bytes::copy_from_slice(&value.bytes) } else { Bytes::new() };
            NewState::Put(*header, Value::from_stored(bytes, value.media_type.clone()))
        }
        other => other.clone(),
    };
    KeyChange { key: change.key.clone(), before: change.before, after }
}

/// Returns the approximate memory size of a change.
fn change_bytes(change: &KeyChange) -> usize {
    let value_bytes = match &change.after {
        NewState::Put(_, value) => value.bytes.len(),
        NewState::Deleted(_) | NewState::Expired => 0,
    };
    CHANGE_BYTES + change.key.as_bytes().len() + value_bytes
}
