//! The record of everything that one watcher received from the change feed, without the values.

use std::time::Instant;

use kvstore_client::Change;
use kvstore_types::Key;

use crate::value;

/// The changes that a watcher received, in order.
#[derive(Debug, Default, Clone)]
pub(crate) struct Transcript {
    pub(super) changes: Vec<ReceivedChange>,
    /// The position in `changes` at which each page starts.
    pub(super) page_starts: Vec<usize>,
    pub(super) gaps: Vec<Gap>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ReceivedChange {
    pub(super) key: Key,
    pub(super) revision: u64,
    pub(super) kind: ChangeKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ChangeKind {
    Put {
        /// The request and the item that wrote the value, or `None` if the value is corrupt.
        author: Option<(u64, usize)>,
        length: usize,
        version: u64,
        has_ttl: bool,
    },
    Delete,
    Expire,
}

/// A part of the feed that the watcher skipped after a 410 response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gap {
    /// The number of changes that were received before the gap.
    pub(super) position: usize,
    /// When the watcher had read all entries again.
    pub(super) ended_at: Instant,
}

impl Transcript {
    pub(crate) fn add_page(&mut self, page: &[Change]) {
        self.page_starts.push(self.changes.len());
        self.changes.extend(page.iter().map(ReceivedChange::from));
    }

    /// Records that the watcher has just resynchronized after a 410 response.
    pub(crate) fn add_gap(&mut self) {
        self.gaps.push(Gap { position: self.changes.len(), ended_at: Instant::now() });
    }

    /// Returns the number of the page that contained the change at `position`.
    pub(super) fn page_of(&self, position: usize) -> usize {
        self.page_starts.partition_point(|start| *start <= position)
    }
}

impl From<&Change> for ReceivedChange {
    fn from(change: &Change) -> Self {
        let (key, revision, kind) = match change {
            Change::Put(entry) => {
                let bytes = entry.value.as_deref().unwrap_or_default();
                let author = value::author(bytes)
                    .filter(|(op, item)| value::value(*op, *item, bytes.len()) == bytes);
                let kind = ChangeKind::Put {
                    author,
                    length: bytes.len(),
                    version: entry.version,
                    has_ttl: entry.expires_at.is_some(),
                };
                (&entry.key, &entry.revision, kind)
            }
            Change::Deleted(key, revision) => (key, revision, ChangeKind::Delete),
            Change::Expired(key, revision) => (key, revision, ChangeKind::Expire),
        };
        Self { key: key.clone(), revision: revision.0, kind }
    }
}
