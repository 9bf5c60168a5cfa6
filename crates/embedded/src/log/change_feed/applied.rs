//! An applied log record in the form that watchers read. A record that is cached in memory also has
//! a key index, which all watchers share.

use std::sync::OnceLock;

use bytes::Bytes;
use kvstore_types::{FeedCursor, Value};

use crate::log::{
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
    pub(super) predecessor_incarnation: u64,
    pub(super) keys: Vec<KeyChange>,
    /// Whether the values that readers need are present. If not, all values are empty.
    pub(super) has_values: bool,
    /// The offset at which the next record starts.
    pub(super) next: LogOffset,
    /// The indexes of all changes, sorted by key. Built on the first search, and only for shared
    /// records.
    by_key: Option<OnceLock<Box<[u32]>>>,
}

impl AppliedRecord {
    /// Creates a record for a single watcher, without a key index.
    pub(super) const fn new(
        id: RecordId,
        predecessor_incarnation: u64,
        keys: Vec<KeyChange>,
        next: LogOffset,
    ) -> Self {
        Self { id, predecessor_incarnation, keys, has_values: true, next, by_key: None }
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
        let header_bytes: usize = CHANGE_BYTES
            + changes
                .keys
                .iter()
                .map(|change| CHANGE_BYTES + change.key.as_bytes().len())
                .sum::<usize>();
        let values: usize = changes.values().map(Bytes::len).sum();
        let has_values = (header_bytes + values) as u64 <= bytes_max;
        if header_bytes as u64 > bytes_max {
            return None;
        }
        // Copy each value, because it may be a slice that would keep a large request body alive.
        let shared_copy = |value: &Value| {
            Value::from_stored(
                if has_values { Bytes::copy_from_slice(&value.bytes) } else { Bytes::new() },
                value.media_type.clone(),
            )
        };
        let keys = changes.keys.iter().map(|KeyChange { key, before, after }| KeyChange {
            key: key.clone(),
            before: *before,
            after: match after {
                NewState::Put(header, value) => NewState::Put(*header, shared_copy(value)),
                other => other.clone(),
            },
        });
        Some(Self {
            has_values,
            by_key: Some(OnceLock::new()),
            ..Self::new(id, predecessor_incarnation, keys.collect(), next)
        })
    }

    /// Returns the approximate memory size.
    pub(super) fn bytes(&self) -> u64 {
        let value = |after: &NewState| {
            if let NewState::Put(_, value) = after { value.bytes.len() } else { 0 }
        };
        let change =
            |change: &KeyChange| CHANGE_BYTES + change.key.as_bytes().len() + value(&change.after);
        (CHANGE_BYTES + self.keys.iter().map(change).sum::<usize>()) as u64
    }

    /// Returns the indexes of the changes whose keys start with `prefix`, in commit order and
    /// starting at index `from`.
    pub(super) fn matching_indexes(&self, prefix: &str, from: usize) -> Vec<usize> {
        let is_match = |position: &usize| {
            self.keys.get(*position).is_some_and(|change| change.key.as_str().starts_with(prefix))
        };
        let index = self
            .by_key
            .as_ref()
            .filter(|_| !prefix.is_empty() && self.keys.len() >= INDEXED_CHANGES_MIN);
        let Some(index) = index else { return (from..self.keys.len()).filter(is_match).collect() };
        let index = index.get_or_init(|| self.sorted());
        let key = |position: &u32| {
            self.keys.get(*position as usize).map_or("", |change| change.key.as_str())
        };
        let first = index.partition_point(|position| key(position) < prefix);
        let found =
            index.iter().skip(first).map(|position| *position as usize).take_while(is_match);
        let mut found: Vec<_> = found.filter(|position| *position >= from).collect();
        found.sort_unstable();
        found
    }

    fn sorted(&self) -> Box<[u32]> {
        // Indexes fit in `u32`, because the size of a group is limited and each change takes more
        // than a byte.
        let mut indexes: Vec<u32> = (0..).take(self.keys.len()).collect();
        indexes.sort_unstable_by_key(|position| {
            self.keys.get(*position as usize).map(|change| &change.key)
        });
        indexes.into()
    }
}

/// Returns the cursor after the record `id`.
pub(super) const fn cursor_after(store: u32, id: RecordId, next: LogOffset) -> FeedCursor {
    FeedCursor {
        store,
        record: id.number,
        run: id.incarnation,
        changes: 0,
        place: (next.segment, next.offset),
    }
}
