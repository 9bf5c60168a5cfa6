//! Counts what an undo has done.

use std::{collections::VecDeque, io};

use kvstore_types::{CollectionKind, Entry, Key};

use super::{
    frontend::{UndoFrontend, UndoWarning},
    libraries::LibraryReport,
};
use crate::limits::UNDO_KEPT_KEYS_MAX;

/// What an undo has done, or what a dry run would do.
#[derive(Default)]
pub(super) struct UndoReport {
    /// The number of keys that were written, including the overwritten keys.
    pub(super) copied: u64,
    /// The number of keys that were not copied because they exist on the server.
    pub(super) kept: u64,
    pub(super) overwritten: u64,
    pub(super) failed: u64,
    /// A limited sample of the kept keys. Collections come first, because a job queue that is in
    /// use again is kept as it is, so all of its earlier jobs are still missing.
    pub(super) kept_keys: VecDeque<Key>,
    /// The number of kept keys that are collections.
    pub(super) kept_collections: usize,
    /// Set if the undo copies the libraries of Redis functions.
    pub(super) libraries: Option<LibraryReport>,
}

impl UndoReport {
    /// Returns whether the source had nothing to copy.
    pub(super) fn is_empty(&self) -> bool {
        let has_keys = self.copied + self.kept + self.failed > 0;
        !has_keys && self.libraries.as_ref().is_none_or(LibraryReport::is_empty)
    }

    /// Records that `entry` was not copied because `key` exists.
    pub(super) fn keep(&mut self, key: &Key, entry: &Entry) {
        self.kept += 1;
        if CollectionKind::of(entry.media_type.as_ref()).is_some() {
            self.kept_collections += 1;
            self.kept_keys.push_front(key.clone());
        } else {
            self.kept_keys.push_back(key.clone());
        }
        self.kept_keys.truncate(UNDO_KEPT_KEYS_MAX);
    }

    /// Records that `key` cannot be copied, and warns about it.
    pub(super) fn fail(
        &mut self,
        key: &Key,
        reason: &str,
        frontend: &dyn UndoFrontend,
    ) -> io::Result<()> {
        self.failed += 1;
        frontend.warn(UndoWarning::KeyFailed { key, reason })
    }
}
