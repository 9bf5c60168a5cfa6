//! Sorts the changes of a write set by key, so that each key is written only once and the storage
//! engine receives the keys in order.

use kvstore_types::Key;

use super::{DirtyKey, WriteSet};

impl WriteSet {
    /// Returns the first and last change of each key, in key order.
    pub(crate) fn by_key(&self) -> Vec<(&DirtyKey, &DirtyKey)> {
        let common_len = common_prefix_len(self.changes());
        let mut changes: Vec<_> =
            self.changes().iter().map(|change| SortableChange::new(change, common_len)).collect();

        // The sort is stable, so the changes of each key stay in log order.
        changes.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));

        let groups = changes.chunk_by(|one, other| one.sort_key() == other.sort_key());
        groups.filter_map(|group| Some((group.first()?.change, group.last()?.change))).collect()
    }
}

struct SortableChange<'a> {
    /// The eight bytes of the key after the prefix that all keys share. These bytes usually decide
    /// the order, and comparing them as an integer avoids following a pointer.
    distinguishing_bytes: u64,
    change: &'a DirtyKey,
}

impl<'a> SortableChange<'a> {
    fn new(change: &'a DirtyKey, common_len: usize) -> Self {
        Self { distinguishing_bytes: sort_prefix(change.key.as_bytes(), common_len), change }
    }

    const fn sort_key(&self) -> (u64, &Key) {
        (self.distinguishing_bytes, &self.change.key)
    }
}

/// Returns the length of the longest prefix that all changed keys share.
fn common_prefix_len(changes: &[DirtyKey]) -> usize {
    let mut keys = changes.iter().map(|change| change.key.as_bytes());
    let mut common = keys.next().unwrap_or_default();
    for key in keys {
        while !key.starts_with(common)
            && let Some((_, shortened)) = common.split_last()
        {
            common = shortened;
        }
    }
    common.len()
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
