//! Recognizes the ordinary writes that jump to an [unused revision](crate::engine::revisions). A
//! write is the first one to a store if the store is at revision 0, or if the store's revision was
//! set by an import with metadata. On a single node, the first write after each startup jumps too.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use kvstore_storage::{Clock, EngineError};
use kvstore_types::Revision;

use crate::{
    engine::revisions::{IMPORTED_META_KEY, revision_after_start},
    log::commit_record::CommitRecord,
};

#[derive(Default)]
pub(super) struct FirstWrite {
    /// Whether an ordinary write is known to have happened, so that no metadata needs to be read.
    is_past: AtomicBool,
    start: OnceLock<SingleNodeStart>,
}

struct SingleNodeStart {
    revision: Revision,
    /// The store clock would not do. If the system clock is behind, the store clock continues from
    /// the last write, and so repeats itself in every copy of the data directory.
    clock: Arc<dyn Clock>,
}

impl FirstWrite {
    /// Notes that a single node starts to serve at `revision`.
    pub(super) fn note_start(&self, revision: Revision, clock: Arc<dyn Clock>) {
        self.start.get_or_init(|| SingleNodeStart { revision, clock });
    }

    /// Returns the revision of the write that follows `last`, if it is the first after the start.
    pub(super) fn jump_after_start(&self, last: Revision) -> Option<Revision> {
        let start = self.start.get()?;
        (start.revision == last).then(|| revision_after_start(last, start.clock.wall()))
    }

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
