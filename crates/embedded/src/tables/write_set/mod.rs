//! A `WriteSet` collects the changes that are logged but not yet written to the storage engine. A
//! key that changes several times within one set is written only once.

mod key_order;
mod rows;

use std::sync::Arc;

use foldhash::HashMap;
use kvstore_types::{IdempotencyKey, Key};

use crate::{
    entry_cache::key_state::CachedKeyState,
    log::commit_record::{
        CommitRecord, IdempotencyChange, KeyChange, PreviousEntry, RECEIPTS_META_KEY,
    },
    tables::applied_tip::AppliedLogTip,
};

/// The approximate memory overhead of a change, excluding its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 200;

/// The changes of a sequence of log records.
#[derive(Default)]
pub struct WriteSet {
    /// In log order.
    keys: Vec<DirtyKey>,
    pub(super) idempotency_changes: Vec<IdempotencyChange>,
    /// For each idempotency key, the index of its last change in `idempotency_changes`.
    latest_idempotency_changes: HashMap<IdempotencyKey, usize>,
    pub(crate) meta: Vec<(String, Vec<u8>)>,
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

    /// Returns the key changes in log order.
    pub(crate) fn changes(&self) -> &[DirtyKey] {
        &self.keys
    }

    /// Returns the number of changes that delete or overwrite an entry.
    pub(crate) fn replaced_entry_count(&self) -> u64 {
        self.keys.iter().filter(|change| change.before.is_some()).count() as u64
    }

    pub(crate) fn latest_idempotency_change(
        &self,
        key: &IdempotencyKey,
    ) -> Option<&IdempotencyChange> {
        let index = self.latest_idempotency_changes.get(key)?;
        self.idempotency_changes.get(*index)
    }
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
