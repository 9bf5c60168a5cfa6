//! Validates a read that takes no locks, and therefore has no batch with conditions.
//!
//! A large collection has a *head* under its key, and hidden *parts* that hold its elements. The
//! parts that a read has seen belong to the head if the head's revision is unchanged, so validation
//! reads the heads again.

use kvstore_types::{Entry, Key, Projection, limits::READ_KEYS_MAX};

use super::{
    TransactionView, is_paged_entry, revision_of,
    slot::{KeySlot, ReadDependency},
};
use crate::{
    ServiceError, collections::is_part, limits::TRANSACTION_READS_MAX,
    transactions::concurrent_reads::read_concurrently,
};

impl TransactionView {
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
        // A key is *torn* if it changed between the reads of its header and its value. `incomplete`
        // names a collection of which the view has seen only part of a commit.
        let has_seen_change = !self.torn.is_empty() || self.parts.incomplete.get().is_some();
        if has_seen_change {
            return Ok(false);
        }
        if self.has_undeclared_reads {
            // The heads are among the keys.
            self.has_undeclared_reads = false;
            self.parts.needs_validation = false;
            return Box::pin(self.are_all_keys_unchanged()).await;
        }
        if !self.parts.needs_validation {
            return Ok(true);
        }
        self.parts.needs_validation = false;

        if self.reads_locally {
            self.are_local_heads_unchanged().await
        } else {
            self.are_remote_heads_unchanged().await
        }
    }

    async fn are_local_heads_unchanged(&self) -> Result<bool, ServiceError> {
        let store = &self.resources.store;
        let mut is_valid = true;
        for slot in self.slots.iter().filter(|slot| guards_parts(slot)) {
            let current = store.start_read(&slot.key, Projection::Header, self.consistency).await?;
            is_valid &= revision_of(current.as_ref()) == revision_of(slot.entry());
        }
        Ok(is_valid)
    }

    async fn are_remote_heads_unchanged(&self) -> Result<bool, ServiceError> {
        let heads = self.slots.iter().filter(|slot| guards_parts(slot));
        let keys: Vec<_> = heads.map(|slot| (&slot.key, Projection::Header)).collect();

        let mut is_valid = true;
        for chunk in keys.chunks(READ_KEYS_MAX) {
            self.read_remote_chunk(chunk, |key, current| {
                is_valid &= revision_of(current.as_ref()) == revision_of(self.stored_entry(key));
            })
            .await?;
        }
        Ok(is_valid)
    }

    /// Passes the current entry of each key to `on_entry`.
    async fn read_remote_chunk(
        &self,
        chunk: &[(&Key, Projection)],
        mut on_entry: impl FnMut(&Key, Option<Entry>),
    ) -> Result<(), ServiceError> {
        let store = &*self.resources.store;

        // Each statement on a sharded table visits every shard, so one statement for many keys is
        // faster. If it fails, the keys are read separately.
        if chunk.len() > TRANSACTION_READS_MAX {
            let keys: Vec<Key> = chunk.iter().map(|(key, _)| (*key).clone()).collect();
            if let Ok(read) = store.read_many(&keys, self.consistency).await {
                for (key, current) in keys.iter().zip(read.value) {
                    on_entry(key, current);
                }
                return Ok(());
            }
        }

        Ok(Box::pin(read_concurrently(store, chunk, self.consistency, on_entry)).await?)
    }
}

/// Returns whether a change of this key would invalidate parts that were read. That applies to the
/// head of a paged collection, and to a part that was itself read with a condition on its revision.
fn guards_parts(slot: &KeySlot) -> bool {
    slot.dependency == ReadDependency::Revision
        && (is_part(slot.key.as_str()) || slot.entry().is_some_and(is_paged_entry))
}
