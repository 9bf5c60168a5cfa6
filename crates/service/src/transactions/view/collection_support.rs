//! What the commands on collections ask a transaction's view about its settings, its limits and its
//! keys.
//!
//! A large collection is *paged*: its *head* is the entry under its key, and hidden *parts* hold
//! its elements.

use kvstore_types::{
    Entry, Key,
    limits::{ITEM_OVERHEAD_BYTES, TRANSACTION_ITEMS_MAX},
};

use super::{TransactionView, is_paged_entry, slot::KeySlot};
use crate::{
    CollectionSettings, ServiceError, ViewError,
    collections::{HeadState, SharedPages, SplitHeads, TreeId},
};

impl TransactionView {
    #[must_use]
    pub const fn collections(&self) -> &CollectionSettings {
        &self.resources.collections
    }

    /// Returns whether collections may be created. They may not while any node runs an older
    /// version that would expose or delete their parts.
    #[must_use]
    pub fn supports_collections(&self) -> bool {
        self.resources.store.supports_collections()
    }

    /// Checks that field TTLs and functions are enabled. They are not while any node may run an
    /// older version.
    ///
    /// # Errors
    /// Fails with a message that says how to enable them.
    pub fn check_field_ttls(&self) -> Result<(), ViewError> {
        Ok(self.resources.store.check_field_ttls().map_err(ServiceError::from)?)
    }

    /// Returns whether the transaction can do optional work that writes this many entries and
    /// bytes, and still leave enough of its limits and of the memory budget for its other work.
    #[must_use]
    pub fn can_afford(&self, entries: usize, bytes: usize) -> bool {
        let leaves_enough_items = self.written_keys + entries <= TRANSACTION_ITEMS_MAX / 4 * 3;
        if !leaves_enough_items {
            return false;
        }

        // The reservation is released at once. It only tests whether twice the memory is free.
        let memory_bytes = (entries * ITEM_OVERHEAD_BYTES + bytes) as u64;
        self.resources.budget.reserve(memory_bytes * 2).is_some()
    }

    /// Runs `step` with a higher limit on the bytes that the transaction writes.
    pub(crate) fn with_extra_bytes<T>(
        &mut self,
        bytes: usize,
        step: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let limit = self.resources.written_bytes_max;
        self.resources.written_bytes_max = limit.saturating_add(bytes);
        let result = step(self);
        self.resources.written_bytes_max = limit;
        result
    }

    /// Returns whether the value of any declared key is the head of a paged collection.
    #[must_use]
    pub const fn has_paged_heads(&self) -> bool {
        self.parts.has_paged_heads
    }

    /// Returns whether the value that was read for a key is the head of a paged collection.
    #[must_use]
    pub fn is_paged_head(&self, key: &Key) -> bool {
        self.find_slot(key).and_then(KeySlot::entry).is_some_and(is_paged_entry)
    }

    /// Returns `false` for a read that takes no locks.
    pub(crate) const fn is_transaction(&self) -> bool {
        // Jobs are numbered from 1, and a read runs no job.
        self.job > 0
    }

    #[must_use]
    pub fn has_one_key(&self) -> bool {
        self.slots.len() == 1
    }

    /// Returns the entry that was read for a key.
    pub(crate) fn stored_entry(&self, key: &Key) -> Option<&Entry> {
        self.find_slot(key)?.entry()
    }

    pub(crate) const fn split_heads(&mut self) -> &mut SplitHeads {
        &mut self.parts.split_heads
    }

    /// Records that a tree was created in this view, so that the store has none of its parts.
    pub(crate) fn add_new_tree(&mut self, tree: TreeId) {
        self.parts.new_trees.insert(tree);
    }

    pub(crate) fn is_new_tree(&self, tree: TreeId) -> bool {
        self.parts.new_trees.contains(&tree)
    }

    pub(crate) const fn record_large_element_read(&mut self) {
        self.parts.has_read_large_element = true;
    }

    /// Returns whether a large element has been read since the last call.
    pub(crate) fn take_large_element_read(&mut self) -> bool {
        std::mem::take(&mut self.parts.has_read_large_element)
    }

    pub(crate) fn shared_pages(&self) -> &SharedPages {
        &self.resources.shared_pages
    }

    /// Returns the state of a head, if it fully determines the pages that this view sees. That is
    /// not so for a view with writes, or if the store can show a new head before its parts.
    pub(crate) fn shareable_head(&self, key: &Key) -> Option<HeadState> {
        let only_reads = !self.is_transaction() && self.written_keys == 0;
        if !only_reads || !self.resources.store.capabilities().common_snapshot {
            return None;
        }
        self.stored_entry(key).map(|entry| HeadState::of(&entry.header))
    }
}
