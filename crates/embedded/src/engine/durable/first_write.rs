//! Recognizes the first ordinary write to a store, which jumps to an
//! [unused revision](crate::engine::revisions). A write is the first one if the store is at revision
//! 0, or if the store's revision was set by an import with metadata.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kvstore_storage::EngineError;
use kvstore_types::Revision;

use crate::{engine::revisions::IMPORTED_META_KEY, log::commit_record::CommitRecord};

#[derive(Default)]
pub(super) struct FirstWrite {
    /// Whether an ordinary write is known to have happened, so that no metadata needs to be read.
    is_past: AtomicBool,
}

impl FirstWrite {
    /// Notes a record that has just been applied.
    pub(super) fn note_applied(&self, record: &CommitRecord) {
        if record.meta.iter().any(|(name, _)| name == IMPORTED_META_KEY) {
            self.is_past.store(false, Ordering::SeqCst);
        }
    }

    /// Returns whether the write that follows `revision` is the first one. `meta` reads the store's
    /// metadata.
    pub(super) fn follows(
        &self,
        revision: Revision,
        meta: impl FnOnce(&str) -> Result<Option<Bytes>, EngineError>,
    ) -> Result<bool, EngineError> {
        if revision == Revision(0) {
            return Ok(true);
        }

        // Set the flag before reading, so that it cannot overwrite a concurrent `note_applied`.
        if self.is_past.swap(true, Ordering::SeqCst) {
            return Ok(false);
        }

        let is_first = meta(IMPORTED_META_KEY)
            .map(|imported| imported.is_some_and(|imported| *imported == revision.0.to_be_bytes()));
        if !matches!(is_first, Ok(false)) {
            self.is_past.store(false, Ordering::SeqCst);
        }
        is_first
    }
}
