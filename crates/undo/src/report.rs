//! Counts what an undo has done.

use std::{collections::VecDeque, io};

use kvstore_types::{CollectionKind, Entry, Key};

use crate::{
    frontend::{UndoFrontend, UndoWarning},
    libraries::LibraryReport,
    limits::UNDO_KEPT_KEYS_MAX,
};

/// What an undo has done, or what a dry run would do.
#[derive(Default)]
pub struct UndoReport {
    /// The number of keys that were written, including the overwritten keys.
    pub copied: u64,
    /// The number of keys that were not copied because they exist on the server.
    pub kept: u64,
    pub overwritten: u64,
    pub failed: u64,
    /// A limited sample of the kept keys. Collections come first, because a job queue that is in
    /// use again is kept as it is, so all of its earlier jobs are still missing.
    pub kept_keys: VecDeque<Key>,
    /// The number of kept keys that are collections.
    pub kept_collections: usize,
    /// Set if the undo copies the libraries of Redis functions.
    pub libraries: Option<LibraryReport>,
}

impl UndoReport {
    /// Returns whether the source had nothing to copy.
    pub fn is_empty(&self) -> bool {
        let has_keys = self.copied + self.kept + self.failed > 0;
        !has_keys && self.libraries.as_ref().is_none_or(LibraryReport::is_empty)
    }

    /// Records that `entry` was not copied because `key` exists.
    pub(crate) fn keep(&mut self, key: &Key, entry: &Entry) {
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
    pub(crate) fn fail(
        &mut self,
        key: &Key,
        reason: &str,
        frontend: &dyn UndoFrontend,
    ) -> io::Result<()> {
        self.failed += 1;
        frontend.warn(UndoWarning::KeyFailed { key, reason })
    }
}
