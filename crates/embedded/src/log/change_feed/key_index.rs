//! Finds the changes of one log record whose keys start with a prefix. If many watchers read the
//! same record, they share a sorted index instead of scanning all of its changes.

use crate::log::commit_record::KeyChange;

/// The positions of a record's changes, sorted by key. They fit in `u32`, because the size of a
/// record is limited.
pub(super) struct KeyIndex(Box<[u32]>);

impl KeyIndex {
    pub(super) fn new(changes: &[KeyChange]) -> Self {
        let mut indexes: Vec<u32> = (0..).take(changes.len()).collect();
        indexes.sort_unstable_by_key(|index| key_at(changes, *index));
        Self(indexes.into())
    }

    /// Like [`scan_for_prefix`], but uses a binary search. The index must be built from `changes`.
    pub(super) fn search(&self, changes: &[KeyChange], prefix: &str, from: usize) -> Vec<usize> {
        let first = self.0.partition_point(|index| key_at(changes, *index) < prefix);

        let mut matches = Vec::new();
        for &index in self.0.iter().skip(first) {
            if !key_at(changes, index).starts_with(prefix) {
                break;
            }
            if index as usize >= from {
                matches.push(index as usize);
            }
        }
        matches.sort_unstable();
        matches
    }
}

/// The lookup cannot fail, because each index comes from `changes`.
fn key_at(changes: &[KeyChange], index: u32) -> &str {
    changes.get(index as usize).map_or("", |change| change.key.as_str())
}

/// Returns the indexes of the changes whose keys start with `prefix`, in commit order and starting
/// at index `from`.
pub(super) fn scan_for_prefix(changes: &[KeyChange], prefix: &str, from: usize) -> Vec<usize> {
    let unread = changes.iter().enumerate().skip(from);
    let matches = unread.filter(|(_, change)| change.key.as_str().starts_with(prefix));
    matches.map(|(index, _)| index).collect()
}
