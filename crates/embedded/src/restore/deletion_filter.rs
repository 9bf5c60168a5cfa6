//! Replays a log as if certain deletions had not happened, so that `kvstore undo` finds each deleted
//! key with the value that it had last.
//!
//! A restore to a point in time cannot produce that state. A large deletion has many commits with
//! other writes between them, so no single moment precedes the deletion of each key and follows its
//! last write. Even one commit shares its log record with earlier writes. The result of this replay
//! is only fit for reading the deleted keys.
//!
//! The entry under a collection's key is its *head*. A large (*paged*) collection stores its
//! elements in hidden entries (*parts*), which a garbage collector deletes after the head is gone.
//!
//! For example, revision 20 deletes the paged collection `a`, and the filter is created for that
//! revision. The replay applies everything before revision 20. It then leaves out the deletion of
//! the head, the collector's deletion of the parts, and every later write to `a`. The result has
//! `a` as it was just before the deletion, and `into_keys` returns `a`.

use std::collections::{BTreeSet, HashSet};

use kvstore_storage::PART_PREFIX;
use kvstore_types::{Key, Revision};

use crate::log::commit_record::{KeyChange, NewState};

/// The deletions to leave out, and the keys that they have turned out to delete.
#[derive(Debug, Default)]
pub struct DeletionFilter {
    /// The revisions of the deletions.
    revisions: BTreeSet<Revision>,
    /// Those of the revisions that have deleted a key so far.
    matched_revisions: BTreeSet<Revision>,
    deleted_keys: HashSet<Key>,
    /// The first deletion whose transaction also changed a paged collection. The replay leaves out
    /// that change, so undoing a later deletion could restore an outdated collection.
    first_mixed_transaction: Option<Revision>,
}

impl DeletionFilter {
    pub fn new(revisions: impl IntoIterator<Item = Revision>) -> Self {
        Self { revisions: revisions.into_iter().collect(), ..Self::default() }
    }

    /// Returns the deleted keys.
    ///
    /// # Errors
    /// Returns a message if a revision deleted no key, or cannot be combined with the later ones.
    pub fn into_keys(self) -> Result<HashSet<Key>, String> {
        if let Some(revision) = self.revisions.difference(&self.matched_revisions).next() {
            return Err(format!(
                "revision {revision} deleted no key; use the `deleted_at` values from the server's log"
            ));
        }

        if let Some(revision) = self.first_mixed_transaction
            && self.revisions.iter().any(|later| *later > revision)
        {
            return Err(format!(
                "revision {revision} was a transaction with other writes; undo it separately"
            ));
        }

        Ok(self.deleted_keys)
    }

    /// Forgets what the replay has found so far, because the replay starts again.
    pub(crate) fn restart(&mut self) {
        *self = Self::new(self.revisions.iter().copied());
    }

    /// Removes the deletions from the changes of a record. It also removes all later changes to the
    /// deleted keys, and the work of the garbage collectors, which would delete the parts of the
    /// deleted collections.
    pub(crate) fn apply(&mut self, changes: &mut Vec<KeyChange>) {
        if self.revisions.is_empty() {
            return;
        }

        let revisions_with_puts = revisions_with_puts(changes);
        changes.retain(|change| {
            if change.key.as_str().starts_with(PART_PREFIX) {
                self.admit_part_change(change, &revisions_with_puts)
            } else {
                self.admit_key_change(change)
            }
        });
    }

    /// Returns whether to replay a change to a hidden entry of a collection. Records the first
    /// deletion whose transaction made such a change.
    fn admit_part_change(
        &mut self,
        change: &KeyChange,
        revisions_with_puts: &HashSet<Revision>,
    ) -> bool {
        // This change belongs to one of the deletions, whose transaction changed a collection
        // before it deleted the head. The whole transaction is left out, so the parts still match
        // the head.
        if let Some(revision) = change.batch_revision()
            && self.revisions.contains(&revision)
        {
            self.first_mixed_transaction.get_or_insert(revision);
            return false;
        }

        // Until the first deletion, the garbage collectors remove nothing that the undo needs.
        if self.deleted_keys.is_empty() {
            return true;
        }

        is_client_change(change, revisions_with_puts)
    }

    /// Returns whether to replay a change to any other key. Records the key if the change is one of
    /// the deletions.
    fn admit_key_change(&mut self, KeyChange { key, after, .. }: &KeyChange) -> bool {
        if let NewState::Deleted(revision) = after
            && self.revisions.contains(revision)
        {
            self.matched_revisions.insert(*revision);
            self.deleted_keys.insert(key.clone());
        }

        !self.deleted_keys.contains(key)
    }
}

/// Returns the revisions of the batches that store any key. A record can hold several batches, and
/// all changes of one batch have the same revision.
fn revisions_with_puts(changes: &[KeyChange]) -> HashSet<Revision> {
    let mut revisions = HashSet::new();
    for change in changes {
        if let NewState::Put(header, _) = &change.after {
            revisions.insert(header.revision);
        }
    }
    revisions
}

/// Returns whether a change to a hidden entry comes from a client instead of a garbage collector.
fn is_client_change(change: &KeyChange, revisions_with_puts: &HashSet<Revision>) -> bool {
    match &change.after {
        // A Redis key name that is too long for a key is also kept in a hidden entry, which a
        // collector retires by giving it a TTL.
        NewState::Put(header, _) => header.expires_at.is_none(),
        // A client's change to a collection also stores the head, whereas a collector only deletes.
        NewState::Deleted(revision) => revisions_with_puts.contains(revision),
        NewState::Expired => false,
    }
}
