//! What collections need from a view, above all the reads and writes of their parts. The caller has
//! checked the permission for the head.
//!
//! An unchanged head proves that its parts are unchanged. Parts therefore get no commit conditions
//! and no locks, and a part occupies a slot only if it is written. The exception is a store without
//! `common_snapshot`, which can show a new head before its parts.

use bytes::Bytes;
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{
    Item, Key, Projection, Ttl,
    limits::{ITEM_OVERHEAD_BYTES, TRANSACTION_ITEMS_MAX},
};

use super::{
    TransactionView, ViewError,
    page_cache::{PageCache, shared_pages::HeadState},
    slots::{KeySlot, PendingWrite, ReadDependency, is_paged_entry},
};
use crate::{
    CollectionSettings, ServiceError,
    formats::value::TransactionValue,
    hidden::part_keys::{TreeId, is_part},
    limits::PREFETCHED_PARTS_MAX,
};

/// The result of waiting for the part of a collection that has interrupted a read.
pub enum AwaitedPart {
    /// The view has the part now, so the read can run again on its async worker.
    Fetched,
    NeedsThread,
}

/// Settings and limits.
impl TransactionView {
    #[must_use]
    pub const fn collections(&self) -> &CollectionSettings {
        &self.collections
    }

    /// Returns whether the transaction can do optional work that writes this many entries and
    /// bytes, and still leave enough of its limits and of the memory budget for its other work.
    #[must_use]
    pub fn can_afford(&self, entries: usize, bytes: usize) -> bool {
        let leaves_enough_items =
            self.slots.written().keys + entries <= TRANSACTION_ITEMS_MAX / 4 * 3;
        if !leaves_enough_items {
            return false;
        }

        // The reservation is released at once. It only tests whether twice the memory is free.
        let memory_bytes = (entries * ITEM_OVERHEAD_BYTES + bytes) as u64;
        self.limits.budget().reserve(memory_bytes * 2).is_some()
    }

    /// Runs `step` with a higher limit on the bytes that the transaction writes.
    pub fn with_extra_bytes<T>(&mut self, bytes: usize, step: impl FnOnce(&mut Self) -> T) -> T {
        let limit = self.limits.allow_extra_bytes(bytes);
        let result = step(self);
        self.limits.restore_written_bytes_max(limit);
        result
    }

    /// Returns whether the value of any key in the view is the head of a paged collection.
    #[must_use]
    pub const fn has_paged_heads(&self) -> bool {
        self.slots.has_paged_heads()
    }

    /// Returns whether the value that was read for a key is the head of a paged collection.
    #[must_use]
    pub fn is_paged_head(&self, key: &Key) -> bool {
        self.slots.stored_entry(key).is_some_and(is_paged_entry)
    }

    /// Returns `false` for a read that takes no locks.
    pub(crate) const fn is_transaction(&self) -> bool {
        self.current.is_transaction()
    }

    pub const fn reads_locally(&self) -> bool {
        self.reader.reads_locally()
    }

    pub(crate) const fn page_cache(&mut self) -> &mut PageCache {
        &mut self.page_cache
    }

    /// Declares that the view uses pages that it has not read itself, so their heads need
    /// validation.
    pub(crate) const fn depend_on_heads(&mut self) {
        self.validation.record_part_read();
    }

    /// Returns the state of a head, if it fully determines the pages that this view sees. That is
    /// not so for a view with writes, or if the store can show a new head before its parts.
    pub(crate) fn shareable_head(&self, key: &Key) -> Option<HeadState> {
        let only_reads = !self.current.is_transaction() && self.slots.written().keys == 0;
        if !only_reads || !self.reader.has_common_snapshot() {
            return None;
        }
        self.stored_entry(key).map(|entry| HeadState::of(&entry.header))
    }

    /// Counts an access to a part. Fails if the transaction must move to a thread or has run out of
    /// time.
    pub fn check_time(&mut self) -> Result<(), ViewError> {
        let Some((now, started)) = self.current.count_part_access() else { return Ok(()) };

        let elapsed = now - started;
        if elapsed > self.time_limits.inline && !self.is_on_thread() {
            self.require_thread()?;
        }

        let exceeds_own_limit = elapsed > self.time_limits.transaction;
        let delays_others = self.time_limit().is_some_and(|limit| now >= limit);
        if exceeds_own_limit || delays_others { Err(ViewError::TimedOut) } else { Ok(()) }
    }
}

/// Reads and writes of parts.
impl TransactionView {
    /// Returns a part from the pending writes, the view's cache or the store, in that order.
    pub(crate) fn read_part(&mut self, key: &Key) -> Result<Option<Bytes>, ViewError> {
        self.check_time()?;
        if let Some(slot) = self.slots.find(key)
            && slot.is_written()
        {
            return Ok(slot.pending_value().map(|value| value.bytes.clone()));
        }

        // The part gets no condition of its own, so the revision of its head must be validated.
        self.validation.record_part_read();
        if let Some(cached) = self.part_cache.get(key) {
            return Ok(cached.clone());
        }

        // A local store has its own cache, so the part is not added to the view's cache.
        if self.reader.reads_locally() {
            return Ok(self
                .reader
                .read_stored(key, Projection::Full, self.limits.budget())?
                .and_then(|entry| entry.value));
        }
        if !self.reader.has_common_snapshot() {
            // A store without a common snapshot can make a new head visible before its parts.
            // Validating the head is then not enough, so each part needs its own condition.
            return self.read_validated_part(key);
        }

        let value = self
            .reader
            .read_stored(key, Projection::Full, self.limits.budget())?
            .and_then(|entry| entry.value);
        self.part_cache.insert(key.clone(), value.clone());
        Ok(value)
    }

    /// Returns the bytes that the commit will store in a part, if any.
    pub(crate) fn written_part(&self, key: &Key) -> Option<Bytes> {
        self.pending_value(key).map(|value| value.bytes.clone())
    }

    /// Reads a part that no head guards, and makes it a condition of the commit.
    pub fn read_validated_part(&mut self, key: &Key) -> Result<Option<Bytes>, ViewError> {
        // An earlier transaction that shares this commit may have a pending write of the part.
        self.current.depend_on_commit();
        Ok(self.read_value(key, Projection::Full, ReadDependency::Revision)?.map(|part| part.bytes))
    }

    /// Stores a part, or deletes it if `bytes` is `None`.
    pub fn write_part(
        &mut self,
        key: &Key,
        bytes: Option<Bytes>,
        ttl: Option<Ttl>,
    ) -> Result<(), ViewError> {
        self.check_time()?;
        let Some(bytes) = bytes else { return self.change(key, PendingWrite::Delete) };

        if self.slots.find(key).is_none() {
            self.limits.charge_slot(&self.slots, key, Some(&bytes))?;
        }
        let bytes = self.limits.reserve_if_large(&self.slots, bytes)?;
        self.change(key, PendingWrite::Put(TransactionValue { bytes, media_type: None, ttl }))
    }

    /// Stores a part that does not expire.
    #[inline]
    pub fn put_part(&mut self, key: &Key, bytes: Bytes) -> Result<(), ViewError> {
        self.write_part(key, Some(bytes), None)
    }

    #[inline]
    pub fn delete_part(&mut self, key: &Key) -> Result<(), ViewError> {
        self.write_part(key, None, None)
    }

    /// Returns the pending writes of parts, from a view that will not commit.
    pub fn part_writes(&self) -> Vec<Item> {
        self.slots
            .iter()
            .filter(|slot| slot.is_written() && is_part(slot.key().as_str()))
            .cloned()
            .filter_map(KeySlot::into_item)
            .collect()
    }

    /// Returns the error for parts that do not fit together. Usually another node has changed the
    /// collection. The validation of the head then fails, and no client sees this error.
    pub fn inconsistent_parts(&self, head: &Key) -> ViewError {
        let problem = format!("the elements of {head:?} are incomplete");
        let error = if self.reader.has_common_snapshot() {
            StoreError::Corrupt(problem)
        } else {
            // This store has no common snapshot, so even the validation can see an incomplete
            // commit. The attempt counts as a conflict, because the data need not be corrupt.
            self.validation.record_incomplete_commit(head);
            RejectionReason::Contention.caused_by(problem)
        };
        ServiceError::from(error).into()
    }
}

/// Reads of parts before a transaction needs them.
impl TransactionView {
    /// Reads several parts into the cache at once, unless they seem to be in local memory. It stops
    /// before the first part that the transaction has already cached or written. On PostgreSQL, a
    /// long `LRANGE` would otherwise wait for a round trip for each page.
    pub(crate) fn prefetch_parts(&mut self, tree: TreeId, numbers: impl Iterator<Item = u64>) {
        if !self.benefits_from_prefetch() {
            return;
        }

        let keys = numbers
            .take_while(|number| !self.page_cache.has_page(tree, *number))
            .map(|number| tree.part_key(number))
            .take(PREFETCHED_PARTS_MAX)
            .take_while(|key| !self.has_part(key))
            .collect();
        self.fetch_parts(keys);
    }

    /// Returns whether parts are on a disk or in a remote store, and the view can wait for them.
    #[must_use]
    pub const fn benefits_from_prefetch(&self) -> bool {
        self.reader.benefits_from_prefetch()
    }

    /// Makes sure that most of the cache is free, so that a series of fetches stays in it.
    pub(crate) fn trim_part_cache(&mut self) {
        self.part_cache.trim();
    }

    /// Reads those of the parts that the view does not have yet. An error can be ignored here. The
    /// parts are then read one at a time, and the read of the affected part reports the error.
    pub(crate) fn fetch_parts(&mut self, mut keys: Vec<Key>) {
        keys.retain(|key| !self.has_part(key));
        // Fetching a single part in advance would save no round trip.
        if keys.len() < 2 {
            return;
        }

        let Some(read) = self.reader.prefetch(&keys) else { return };
        self.validation.record_part_read();

        if self.reader.has_common_snapshot() {
            for (key, entry) in keys.into_iter().zip(read.value) {
                self.part_cache.insert(key, entry.and_then(|entry| entry.value));
            }
            return;
        }

        // This store can show a new head before its parts, so each part gets a slot in the view,
        // which gives it its own condition in the commit.
        for (key, entry) in keys.into_iter().zip(read.value) {
            if !self.has_part(&key) {
                self.insert(&key, entry);
            }
        }
        self.limits.keep(read.reservation);
    }

    /// Reads parts in the background so that the store caches them. The values and any error are
    /// discarded, because the transaction that needs a part reads it again. A queue
    /// with a backlog on the disk needs this.
    pub(crate) fn warm_cache(&self, keys: Vec<Key>) {
        self.reader.warm_cache(keys);
    }

    /// Waits for the part that has interrupted a read on an async worker. The read needs a thread
    /// instead if no part was the cause, or if it has already waited too often. Lookups in a hash
    /// that is larger than the entry cache need this, because a thread costs more than their read.
    pub async fn fetch_awaited_part(&mut self) -> Result<AwaitedPart, StoreError> {
        let Some((key, value)) = self.reader.read_awaited_part().await? else {
            return Ok(AwaitedPart::NeedsThread);
        };
        self.part_cache.insert(key.clone(), value);

        // The cache does not accept a large part.
        if self.has_part(&key) { Ok(AwaitedPart::Fetched) } else { Ok(AwaitedPart::NeedsThread) }
    }

    fn has_part(&self, key: &Key) -> bool {
        self.part_cache.get(key).is_some() || self.slots.find(key).is_some()
    }
}
