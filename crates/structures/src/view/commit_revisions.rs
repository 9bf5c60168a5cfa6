//! Tells a client's connection which revisions its own transactions have written.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvstore_types::Revision;

/// A shared list of revisions, each of which contains the writes of only one transaction.
#[derive(Debug, Clone, Default)]
pub struct CommitRevisions(Arc<Mutex<Vec<Revision>>>);

impl CommitRevisions {
    /// Removes and returns the revisions.
    #[must_use]
    pub fn take(&self) -> Vec<Revision> {
        std::mem::take(&mut self.revisions())
    }

    pub fn push(&self, revision: Revision) {
        self.revisions().push(revision);
    }

    fn revisions(&self) -> MutexGuard<'_, Vec<Revision>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
