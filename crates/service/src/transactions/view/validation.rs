//! Determines which of a view's reads must be validated, and checks them.
//!
//! A *view* holds what transactions (*jobs*) have read and written, in one *slot* for each key.
//!
//! The *parts* of a paged collection hold its elements. They are valid for as long as the *head*,
//! the entry under the collection's key, is unchanged.
//!
//! A transaction validates its reads through the conditions of its batch (`into_commit`). A read
//! that takes no locks has no batch, so it reads the heads again and compares their revisions
//! (`validate_parts`). Both fail if a key is *torn*, which means that the view already knows that
//! its read of the key is unusable, for example because the key changed between two reads.

use kvstore_types::{Entry, Item, Key, Mutation, Projection, WriteBatch, limits::READ_KEYS_MAX};

use super::{KeyUsage, PendingCommit, TransactionView, is_paged_entry, revision_of};
use crate::{
    ServiceError,
    collections::{CheckedPages, is_part},
    limits::TRANSACTION_READS_MAX,
    transactions::{
        concurrent_reads::read_concurrently,
        slot::{KeySlot, ReadDependency},
    },
};

impl TransactionView {
    /// If a job only read one stored entry, removes that read from the commit and returns `true`.
    /// Such a read is already linearizable, so the job does not have to wait for its bundle, which
    /// is the list of jobs that share this view and its commit.
    ///
    /// The job must still wait if it may have seen an earlier job's uncommitted write
    /// (`may_see_others`), or if the view was read without a *read barrier* (`may_be_stale`). A
    /// read barrier waits until a cluster node has applied every acknowledged write.
    pub(in crate::transactions) fn detach_single_read(&mut self, usage: &KeyUsage) -> bool {
        let [key] = &*usage.keys else { return false };
        let only_read_store = usage.writes == 0 && !usage.may_see_others;
        let is_read_current = !self.may_be_stale && self.torn.is_empty();
        if !only_read_store || !is_read_current {
            return false;
        }

        let Some(slot) = self.index_of(key).and_then(|at| self.slots.get_mut(at)) else {
            return false;
        };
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

    /// Builds the batch that commits the writes on the condition that all reads are still valid.
    ///
    /// The batch is omitted if nothing was written and all reads are known to show one state of the
    /// store. That is the case in two situations:
    ///
    /// - A snapshot has served all reads.
    /// - The keys were read together or only one key was read, and no parts await validation.
    pub(in crate::transactions) fn into_commit(mut self) -> PendingCommit {
        // The first `snapshot_slot_count` slots come from one read of several keys.
        let were_keys_read_together = self.slots.len() == self.snapshot_slot_count;
        // These writes store the original Redis names of the keys that were shortened.
        let mut name_writes = self.name_writes();
        let mut items = Vec::with_capacity(self.slots.len());
        items.extend(self.slots.into_iter().filter_map(KeySlot::into_item));
        items.append(&mut name_writes);

        // Parts are read after their heads, so only a snapshot makes them consistent.
        let are_keys_consistent = were_keys_read_together || items.len() == 1;
        let is_consistent =
            self.snapshot.is_some() || (are_keys_consistent && !self.parts.needs_validation);
        // A `Check` item has a condition, but writes nothing.
        let needs_nothing =
            is_consistent && items.iter().all(|item| item.mutation == Mutation::Check);

        // The next bundle can reuse the pages of a remote store. Local pages are cheap to read
        // again. If the store has no common snapshot, each page needs its own condition.
        let keeps_pages =
            !self.reads_locally && self.resources.store.capabilities().common_snapshot;

        // `incomplete` names a collection of which the view has seen only a part of a commit, so
        // that key counts as torn.
        PendingCommit {
            batch: if needs_nothing { None } else { WriteBatch::last_of_each(items).ok() },
            torn: self.torn.into_iter().chain(self.parts.incomplete.take()).collect(),
            has_read_parts: self.parts.needs_validation,
            may_be_stale: self.may_be_stale,
            needs_own_commit: self.needs_own_commit,
            pages: if keeps_pages { self.parts.pages } else { CheckedPages::default() },
        }
    }

    /// Returns the keys in the view, except for parts.
    pub(in crate::transactions) fn keys(&self) -> Vec<Key> {
        let keys = self.slots.iter().map(|slot| &slot.key);
        keys.filter(|key| !is_part(key.as_str())).cloned().collect()
    }

    /// Returns whether the parts that were read since the last call belong to their heads. If they
    /// do, the inner (non-leaf) pages of the collections' trees are shared with later reads.
    pub(in crate::transactions) async fn validate_parts(&mut self) -> Result<bool, ServiceError> {
        let pages = std::mem::take(&mut self.parts.unshared_pages);
        let is_valid = self.are_heads_unchanged().await?;
        if is_valid {
            self.resources.shared_pages.share(pages);
        }
        Ok(is_valid)
    }

    async fn are_heads_unchanged(&mut self) -> Result<bool, ServiceError> {
        if !self.torn.is_empty() || self.parts.incomplete.get().is_some() {
            return Ok(false);
        }
        if !self.parts.needs_validation {
            return Ok(true);
        }
        self.parts.needs_validation = false;

        let guards = self.slots.iter().filter(|slot| guards_parts(slot));
        if !self.reads_locally {
            let keys: Vec<_> = guards.map(|slot| (&slot.key, Projection::Header)).collect();
            return self.are_remote_keys_unchanged(&keys).await;
        }

        let store = &self.resources.store;
        let mut is_valid = true;
        for slot in guards {
            let current = store.start_read(&slot.key, Projection::Header, self.consistency).await?;
            is_valid &= revision_of(current.as_ref()) == revision_of(slot.entry());
        }
        Ok(is_valid)
    }

    async fn are_remote_keys_unchanged(
        &self,
        keys: &[(&Key, Projection)],
    ) -> Result<bool, ServiceError> {
        let store = &*self.resources.store;
        let mut is_valid = true;
        let mut check = |key: &Key, current: Option<Entry>| {
            is_valid &= revision_of(current.as_ref()) == revision_of(self.stored_entry(key));
        };

        for chunk in keys.chunks(READ_KEYS_MAX) {
            // Each statement on a sharded table visits every shard, so few statements are faster.
            // If the combined read fails, the keys are read separately.
            if chunk.len() > TRANSACTION_READS_MAX {
                let keys: Vec<Key> = chunk.iter().map(|(key, _)| (*key).clone()).collect();
                if let Ok(read) = store.read_many(&keys, self.consistency).await {
                    for (key, current) in keys.iter().zip(read.value) {
                        check(key, current);
                    }
                    continue;
                }
            }

            Box::pin(read_concurrently(store, chunk, self.consistency, &mut check)).await?;
        }
        Ok(is_valid)
    }
}

/// Returns whether a change of this key would invalidate parts that were read. That applies to the
/// head of a paged collection, and to a part that was itself read with a condition on its revision.
fn guards_parts(slot: &KeySlot) -> bool {
    slot.dependency == ReadDependency::Revision
        && (is_part(slot.key.as_str()) || slot.entry().is_some_and(is_paged_entry))
}
