//! Turns a view into the batch that commits it. A *view* holds what the transactions (*jobs*) of a
//! bundle have read and written, in one *slot* for each key. Their reads become the conditions of
//! the batch.
//!
//! A *part* is a hidden entry with elements of a large collection. It has no condition of its own,
//! because it is valid for as long as the entry under the collection's key is unchanged.

use kvstore_types::{Item, Key, Mutation, WriteBatch};

use super::{
    KeyUsage, PendingCommit, TransactionView,
    slot::{KeySlot, ReadDependency},
};
use crate::collections::CheckedPages;

impl TransactionView {
    /// Builds the batch that commits the writes on the condition that all reads are still valid.
    pub(in crate::transactions) fn into_commit(mut self) -> PendingCommit {
        let were_keys_read_together = self.slots.len() == self.snapshot_slot_count;

        // These writes store the original Redis names of the keys that were shortened.
        let mut name_writes = self.name_writes();
        let mut items = Vec::with_capacity(self.slots.len());
        items.extend(self.slots.into_slots().filter_map(KeySlot::into_item));
        items.append(&mut name_writes);

        // Reads need no validation if they are known to show one state of the store.
        let are_reads_consistent = if self.snapshot.is_some() {
            true
        } else if self.parts.needs_validation {
            false
        } else {
            were_keys_read_together || items.len() == 1
        };
        let only_reads = items.iter().all(|item| item.mutation == Mutation::Check);
        let needs_no_batch = items.is_empty() || (only_reads && are_reads_consistent);
        let batch =
            if needs_no_batch { Ok(None) } else { WriteBatch::last_of_each(items).map(Some) };

        // The next bundle can reuse the pages of a remote store. Local pages are cheap to read
        // again. If the store has no common snapshot, each page needs its own condition.
        let keeps_pages =
            !self.reads_locally && self.resources.store.capabilities().common_snapshot;

        // The *torn* keys are those that changed while the jobs ran. A collection of which the view
        // has seen an incomplete commit also counts as changed.
        let torn = self.torn.into_iter().chain(self.parts.incomplete.take()).collect();

        PendingCommit {
            batch,
            torn,
            has_read_on_demand: self.parts.needs_validation || self.has_undeclared_reads,
            may_be_stale: self.may_be_stale,
            needs_own_commit: self.needs_own_commit,
            pages: if keeps_pages { self.parts.pages } else { CheckedPages::default() },
        }
    }

    /// If a job has only read one stored entry, removes that read from the commit and returns
    /// `true`. Such a read is already linearizable, so the job does not have to wait for the commit.
    pub(in crate::transactions) fn try_detach_single_read(&mut self, usage: &KeyUsage) -> bool {
        let [key] = &*usage.keys else { return false };
        // The job has written, or may have seen an earlier job's uncommitted write.
        if usage.writes > 0 || usage.may_see_others {
            return false;
        }
        // The read may be outdated.
        if self.may_be_stale || !self.torn.is_empty() {
            return false;
        }

        let Some(index) = self.slots.index_of(key) else { return false };
        let Some(slot) = self.slots.get_mut(index) else { return false };
        // Later jobs find the slot as if no job had used it.
        slot.dependency = ReadDependency::Nothing;
        slot.last_job = 0;
        true
    }

    /// Returns the keys of a batch whose conditions fail for the entries in this view.
    pub(in crate::transactions) fn failed_conditions(
        &self,
        batch: &WriteBatch,
    ) -> impl Iterator<Item = Key> {
        batch.items().iter().filter(|item| !self.satisfies(item)).map(|item| item.key.clone())
    }

    fn satisfies(&self, item: &Item) -> bool {
        let header = self.stored_entry(&item.key).map(|entry| &entry.header);
        item.condition.is_none_or(|condition| condition.holds(header))
    }
}
