//! Replays a log as if certain deletions had not happened, so that `kvstore undo` finds each deleted
//! key with the value that it had last.
//!
//! No point in time has that state. A large deletion has many commits with other writes between
//! them, and even one commit shares its log record with earlier writes. The result is only fit for
//! reading the deleted keys.

use std::collections::{BTreeMap, HashSet};

use kvstore_storage::PART_PREFIX;
use kvstore_types::{Key, Revision};

use crate::log::commit_record::{KeyChange, NewState};

/// The deletions to leave out, and the keys that they have turned out to delete.
#[derive(Debug, Default)]
pub struct DeletionFilter {
    /// Whether each revision has deleted any key.
    revisions: BTreeMap<Revision, bool>,
    keys: HashSet<Key>,
    /// The first deletion whose transaction also changed a paged collection.
    mixed: Option<Revision>,
}

impl DeletionFilter {
    pub fn new(revisions: impl IntoIterator<Item = Revision>) -> Self {
        let revisions = revisions.into_iter().map(|revision| (revision, false)).collect();
        Self { revisions, ..Self::default() }
    }

    /// Returns the deleted keys.
    ///
    /// # Errors
    /// Returns a message if a revision deleted no key, or cannot be combined with the later ones.
    pub fn into_keys(self) -> Result<HashSet<Key>, String> {
        if let Some((revision, _)) = self.revisions.iter().find(|(_, has_deleted)| !**has_deleted) {
            return Err(format!(
                "revision {revision} deleted no key; use the `deleted_at` values from the server's log"
            ));
        }
        match self.mixed.filter(|mixed| self.revisions.keys().any(|later| later > mixed)) {
            Some(revision) => Err(format!(
                "revision {revision} was a transaction with other writes; undo it separately"
            )),
            None => Ok(self.keys),
        }
    }

    pub(crate) fn restart(&mut self) {
        *self = Self::new(self.revisions.keys().copied());
    }

    /// Removes the deletions from the changes of a record. It also removes all later changes to the
    /// deleted keys, and the work of the garbage collectors, which would take their hidden entries.
    pub(crate) fn apply(&mut self, changes: &mut Vec<KeyChange>) {
        if self.revisions.is_empty() {
            return;
        }
        let revision_of_put = |change: &KeyChange| match &change.after {
            NewState::Put(header, _) => Some(header.revision),
            _ => None,
        };
        let with_puts: HashSet<Revision> = changes.iter().filter_map(revision_of_put).collect();
        changes.retain(|KeyChange { key, after, .. }| {
            if key.as_str().starts_with(PART_PREFIX) {
                let revision = match after {
                    NewState::Put(header, _) => Some(header.revision),
                    NewState::Deleted(revision) => Some(*revision),
                    NewState::Expired => None,
                };
                // A transaction may have changed a collection before it deleted the head.
                if revision.is_some_and(|revision| self.revisions.contains_key(&revision)) {
                    self.mixed = self.mixed.or(revision);
                    return false;
                }
                // A change to a collection that still exists always stores its head too.
                return match after {
                    _ if self.keys.is_empty() => true,
                    NewState::Put(header, _) => header.expires_at.is_none(),
                    NewState::Deleted(revision) => with_puts.contains(revision),
                    NewState::Expired => false,
                };
            }
            if let NewState::Deleted(revision) = after
                && let Some(has_deleted) = self.revisions.get_mut(revision)
            {
                *has_deleted = true;
                self.keys.insert(key.clone());
            }
            !self.keys.contains(key)
        });
    }
}
