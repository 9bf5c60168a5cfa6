//! Changes that are logged but not yet written to the storage engine, and the queue that holds
//! them. A key that changes several times within one `WriteSet` is written only once.
//!
//! The `DirtyQueue` holds at most two sets:
//!
//! 1. Each applied record is added to the set `next`.
//! 2. `next_to_write` turns `next` into the set *in flight*, which no longer changes, and starts an
//!    empty `next`. After a failed write, it returns the same set again.
//! 3. `mark_written` drops the set in flight once the storage engine has its changes.

use std::sync::Arc;

use foldhash::HashMap;
use kvstore_types::{IdempotencyKey, Key};

use crate::{
    entry_cache::key_state::CachedKeyState,
    log::commit_record::{
        CommitRecord, IdempotencyChange, KeyChange, PreviousEntry, RECEIPTS_META_KEY,
    },
    tables::layout::AppliedLogTip,
};

/// The approximate memory overhead of a change, excluding its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 200;
/// The committer waits for write-back when the dirty data reaches this multiple of its limit.
const HARD_LIMIT_FACTOR: usize = 3;

/// The changes of a sequence of log records.
#[derive(Default)]
pub struct WriteSet {
    /// In log order.
    keys: Vec<DirtyKey>,
    pub(super) idempotency_changes: Vec<IdempotencyChange>,
    /// For each idempotency key, the index of its last change in `idempotency_changes`.
    latest_idempotency_changes: HashMap<IdempotencyKey, usize>,
    pub(super) meta: Vec<(String, Vec<u8>)>,
    /// The ID of the last record and the store's counters after it, or `None` if the set is empty.
    pub(crate) tip: Option<AppliedLogTip>,
    bytes: usize,
}

pub(crate) struct DirtyKey {
    pub(crate) key: Key,
    /// The previous entry. For a key's first change in the set, this is what the storage engine
    /// contains.
    pub(crate) before: Option<PreviousEntry>,
    pub(crate) state: Arc<CachedKeyState>,
}

impl WriteSet {
    /// Returns the approximate memory size of the set, which is larger than its encoded rows.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds everything in a record except its key changes.
    pub(crate) fn add_record(&mut self, record: &CommitRecord, tip: AppliedLogTip) {
        self.keys.reserve(record.keys.len());

        for change in &record.idempotency_changes {
            let (IdempotencyChange::Inserted { key, .. } | IdempotencyChange::Evicted { key, .. }) =
                change;
            if let IdempotencyChange::Inserted { record, .. } = change {
                self.bytes += size_of_val(record.items.as_slice()) + record.memo.len();
            }

            self.latest_idempotency_changes.insert(key.clone(), self.idempotency_changes.len());
            self.idempotency_changes.push(change.clone());
        }

        // A cluster's receipts for forwarded requests are logged, but not stored.
        self.meta.extend(record.meta.iter().filter(|(name, _)| name != RECEIPTS_META_KEY).cloned());

        // The record itself has the same overhead as a change.
        self.bytes += CHANGE_OVERHEAD_BYTES * (1 + record.idempotency_changes.len());
        self.tip = Some(tip);
    }

    pub(crate) fn add_key(
        &mut self,
        KeyChange { key, before, .. }: &KeyChange,
        state: Arc<CachedKeyState>,
    ) {
        self.bytes += CHANGE_OVERHEAD_BYTES + key.as_bytes().len() + state.value_len();
        self.keys.push(DirtyKey { key: key.clone(), before: *before, state });
    }

    /// Returns the first and last change of each key, in key order.
    pub(crate) fn by_key(&self) -> Vec<(&DirtyKey, &DirtyKey)> {
        // Keys often share a prefix, and the next eight bytes usually distinguish them. Comparing
        // those bytes as integers avoids following pointers.
        let common = self.common_prefix_len();
        let mut changes: Vec<_> = self
            .keys
            .iter()
            .map(|change| (sort_prefix(change.key.as_bytes(), common), change))
            .collect();

        // The sort is stable, so the changes of each key stay in log order.
        changes.sort_by(|(one_number, one), (other_number, other)| {
            one_number.cmp(other_number).then_with(|| one.key.cmp(&other.key))
        });

        changes
            .chunk_by(|(one_number, one), (other_number, other)| {
                one_number == other_number && one.key == other.key
            })
            .filter_map(|key_changes| {
                let (_, first) = key_changes.first()?;
                let (_, last) = key_changes.last()?;
                Some((*first, *last))
            })
            .collect()
    }

    /// Returns the key changes in log order.
    pub(crate) fn changes(&self) -> &[DirtyKey] {
        &self.keys
    }

    /// Returns the key of each change that deletes or overwrites an out-of-line value.
    pub(crate) fn replaced_large_values(&self) -> impl Iterator<Item = &Key> {
        self.keys
            .iter()
            .filter(|change| change.before.is_some_and(|entry| entry.is_out_of_line))
            .map(|change| &change.key)
    }

    /// Returns the length of the longest prefix that all changed keys share.
    fn common_prefix_len(&self) -> usize {
        let mut keys = self.keys.iter().map(|change| change.key.as_bytes());
        let mut common = keys.next().unwrap_or_default();
        for key in keys {
            while !key.starts_with(common) {
                common = common.split_last().map_or(&[], |(_, shortened)| shortened);
            }
        }
        common.len()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FillLevel {
    /// The set `next` is below the size limit, so its write-back is not urgent.
    BelowLimit,
    /// The set `next` has reached the limit and should be written back at once.
    Full,
    /// The previous set is still being written, and both together have three times the limit.
    Behind,
}

#[derive(Default)]
pub(crate) struct DirtyQueue {
    /// The set that is being written, or whose write failed.
    in_flight: Option<Arc<WriteSet>>,
    pub(crate) next: WriteSet,
}

impl DirtyQueue {
    pub(crate) fn fill_level(&self, bytes_max: usize) -> FillLevel {
        if self.next.bytes < bytes_max {
            FillLevel::BelowLimit
        } else if self.in_flight.is_some() && self.bytes() >= HARD_LIMIT_FACTOR * bytes_max {
            FillLevel::Behind
        } else {
            FillLevel::Full
        }
    }

    /// Returns the set that is being written or whose write failed, if any.
    pub(crate) fn in_flight(&mut self) -> Option<Arc<WriteSet>> {
        self.in_flight.clone()
    }

    /// Returns the next set to write. It stays in the queue until `mark_written` is called.
    pub(crate) fn next_to_write(&mut self) -> Option<Arc<WriteSet>> {
        let has_records = self.next.tip.is_some();
        if self.in_flight.is_none() && has_records {
            self.in_flight = Some(Arc::new(std::mem::take(&mut self.next)));
        }
        self.in_flight.clone()
    }

    /// Removes the in-flight set after it has been written to the storage engine.
    pub(crate) fn mark_written(&mut self) {
        self.in_flight = None;
    }

    /// Returns the key changes of all sets, oldest first.
    pub(crate) fn changes(&self) -> impl Iterator<Item = &DirtyKey> {
        self.sets().flat_map(|set| &set.keys)
    }

    pub(crate) fn change_count(&self) -> usize {
        self.sets().map(|set| set.keys.len()).sum()
    }

    /// Returns the latest dirty metadata value with this name.
    pub(crate) fn meta(&self, name: &str) -> Option<&[u8]> {
        self.sets()
            .flat_map(|set| &set.meta)
            .rfind(|(key, _)| key == name)
            .map(|(_, value)| value.as_slice())
    }

    pub(crate) fn idempotency_change(&self, key: &IdempotencyKey) -> Option<&IdempotencyChange> {
        self.sets().rev().find_map(|set| {
            let index = set.latest_idempotency_changes.get(key)?;
            set.idempotency_changes.get(*index)
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.sets().map(WriteSet::bytes).sum()
    }

    /// Returns the write sets, oldest first.
    fn sets(&self) -> impl DoubleEndedIterator<Item = &WriteSet> {
        self.in_flight.as_deref().into_iter().chain([&self.next])
    }
}

/// Returns eight bytes of `key` from `offset` as an integer with the same sort order. Bytes past
/// the end of the key count as zeros.
fn sort_prefix(key: &[u8], offset: usize) -> u64 {
    let mut bytes = [0; 8];
    for (to, from) in bytes.iter_mut().zip(key.iter().skip(offset)) {
        *to = *from;
    }
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use kvstore_types::Revision;

    use super::*;
    use crate::log::commit_record::NewState;

    #[test]
    fn keys_are_sorted_and_each_is_written_once() {
        let suffixes = [
            "",
            "a",
            "b",
            "ab",
            "12345678",
            "123456789",
            "12345678é",
            "1234567",
            "12345679",
            "é",
            "ab",
        ];
        for prefix in ["", "user:", "a prefix of more than eight bytes/"] {
            let mut dirty = WriteSet::default();
            let keys = suffixes.iter().filter_map(|end| Key::new(&format!("{prefix}{end}")).ok());
            for (index, key) in keys.enumerate() {
                let before = Some(PreviousEntry {
                    revision: Revision(index as u64),
                    expires_at: None,
                    is_out_of_line: false,
                });
                dirty.add_key(&KeyChange { key, before, after: NewState::Expired }, Arc::default());
            }
            let mut sorted: Vec<_> = dirty.keys.iter().map(|change| change.key.clone()).collect();
            sorted.sort();
            sorted.dedup();
            let found = dirty.by_key();
            assert_eq!(
                found.iter().map(|(_, last)| last.key.clone()).collect::<Vec<_>>(),
                sorted,
                "keys with prefix {prefix:?}"
            );
            let changes_of = |name: &str| {
                found.iter().find(|(first, _)| first.key.as_str() == format!("{prefix}{name}"))
            };
            let revisions = changes_of("ab").map(|(first, last)| {
                first.before.zip(last.before).map(|(one, other)| (one.revision, other.revision))
            });
            assert!(
                matches!(revisions, Some(Some((first, last))) if first < last),
                "the first and the last change of a key: {revisions:?}"
            );
        }
    }
}
