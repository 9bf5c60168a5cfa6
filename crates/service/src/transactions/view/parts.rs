//! A transaction's access to the parts of collections. The *head* of a paged collection is the
//! entry under its key, and its *parts* are the hidden entries that hold its elements.
//!
//! The *view* holds a transaction's reads and pending writes, with one *slot* for each key. The
//! caller has checked the permission for the head. The head's revision *guards* the parts, which
//! means that an unchanged head proves that the parts are unchanged. Parts therefore get no commit
//! conditions and no locks, and a part occupies a slot only if it is written.
//!
//! The way in which a part is read depends on the store:
//!
//! - A local store (`reads_locally`) has its own cache. The view caches only the parts that it has
//!   prefetched or awaited.
//! - A remote store needs a round trip for each read, so the view caches parts in `parts.fetched`.
//! - A remote store without `common_snapshot` can show a new head before its parts. As an exception
//!   to the rule above, each part that is read then gets a slot and its own condition.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{
    Consistency, Entry, Item, Key, Projection, Ttl,
    limits::{ITEM_OVERHEAD_BYTES, TRANSACTION_ITEMS_MAX},
};
use tokio::runtime::Handle;

use super::{TransactionView, is_paged_entry, part_state::PartCache};
use crate::{
    CollectionSettings, ServiceError, TransactionValue, ViewError,
    collections::{HeadState, SharedPages, TreeId, is_part},
    limits::{
        AWAITED_PARTS_MAX, PART_CACHE_BYTES_MAX, PREFETCHED_PARTS_MAX, SLOW_READS_BEFORE_PREFETCH,
    },
    transactions::slot::{KeySlot, PendingWrite, ReadDependency},
};

/// The clock is read once in this many accesses.
const ACCESSES_PER_TIME_CHECK: u32 = 16;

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

    /// Checks that fields may get TTLs. They may not while any node may run an older version.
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

    /// Returns a part from the pending writes, the view's cache or the store, in that order.
    pub(crate) fn read_part(&mut self, key: &Key) -> Result<Option<Bytes>, ViewError> {
        self.check_time()?;
        if let Some(slot) = self.find_slot(key)
            && !slot.change.is_unchanged()
        {
            return Ok(slot.change.value().map(|value| value.bytes.clone()));
        }

        // The part gets no condition of its own, so the revision of its head must be validated.
        self.parts.needs_validation = true;
        if let Some(cached) = self.parts.fetched.values.get(key) {
            return Ok(cached.clone());
        }

        // A local store has its own cache, so the part is not added to the view's cache.
        if self.reads_locally {
            return Ok(self.read_stored(key, Projection::Full)?.and_then(|entry| entry.value));
        }
        if !self.resources.store.capabilities().common_snapshot {
            // A store without a common snapshot can make a new head visible before its parts.
            // Validating the head is then not enough, so each part needs its own condition.
            return self.read_validated_part(key);
        }

        let value = self.read_stored(key, Projection::Full)?.and_then(|entry| entry.value);
        self.parts.fetched.insert(key.clone(), value.clone());
        Ok(value)
    }

    /// Waits for the part that has interrupted a read, so that the read can run again on its async
    /// worker. Returns `false` if the read needs a thread instead: no part was the cause, the read
    /// has already waited too often, or the part is too large for the cache.
    pub(in crate::transactions) async fn fetch_awaited_part(&mut self) -> Result<bool, StoreError> {
        let Some(key) = self.parts.awaited.take() else { return Ok(false) };
        if self.parts.slow_reads > AWAITED_PARTS_MAX {
            return Ok(false);
        }

        let store = &self.resources.store;
        let entry = store.start_read(&key, Projection::Full, self.consistency).await?;
        self.parts.fetched.insert(key.clone(), entry.and_then(|entry| entry.value));
        // The cache does not accept a large part.
        Ok(self.has_part(&key))
    }

    /// Returns the bytes that the commit will store in a part, if any.
    pub(crate) fn written_part(&self, key: &Key) -> Option<Bytes> {
        self.pending_value(key).map(|value| value.bytes.clone())
    }

    /// Reads a part that no head guards, and makes it a condition of the commit.
    pub(crate) fn read_validated_part(&mut self, key: &Key) -> Result<Option<Bytes>, ViewError> {
        self.usage.may_see_others = true;
        Ok(self.read_value(key, Projection::Full, ReadDependency::Revision)?.map(|part| part.bytes))
    }

    /// Stores a part, or deletes it if `bytes` is `None`.
    pub(crate) fn write_part(
        &mut self,
        key: &Key,
        bytes: Option<Bytes>,
        ttl: Option<Ttl>,
    ) -> Result<(), ViewError> {
        self.check_time()?;
        let Some(bytes) = bytes else { return self.change(key, PendingWrite::Delete) };

        if self.find_slot(key).is_none() {
            self.charge_slot(key, Some(&bytes))?;
        }
        let bytes = self.reserve_if_large(bytes)?;
        self.change(key, PendingWrite::Put(TransactionValue { bytes, media_type: None, ttl }))
    }

    /// Returns the pending writes of parts, from a view that will not commit.
    pub(crate) fn part_writes(&self) -> Vec<Item> {
        self.slots
            .iter()
            .filter(|slot| !slot.change.is_unchanged() && is_part(slot.key.as_str()))
            .cloned()
            .filter_map(KeySlot::into_item)
            .collect()
    }

    /// Reads several parts into the cache at once, unless they seem to be in local memory. It stops
    /// before the first part that the transaction has already cached or written.
    pub(crate) fn prefetch_parts(&mut self, tree: TreeId, numbers: impl Iterator<Item = u64>) {
        if !self.benefits_from_prefetch() {
            return;
        }

        let keys = numbers
            .take_while(|number| !self.parts.pages.contains_key(&(tree, *number)))
            .map(|number| tree.part_key(number))
            .take(PREFETCHED_PARTS_MAX)
            .take_while(|key| !self.has_part(key))
            .collect();
        self.fetch_parts(keys);
    }

    /// Returns whether parts are on a disk or in a remote store, and the view can wait for them.
    #[must_use]
    pub const fn benefits_from_prefetch(&self) -> bool {
        let are_reads_slow =
            !self.reads_locally || self.parts.slow_reads >= SLOW_READS_BEFORE_PREFETCH;
        self.is_on_thread() && are_reads_slow
    }

    /// Makes sure that most of the cache is free, so that a series of fetches stays in it.
    pub(crate) fn trim_part_cache(&mut self) {
        let is_mostly_free = self.parts.fetched.total_bytes <= PART_CACHE_BYTES_MAX / 4;
        if !is_mostly_free {
            self.parts.fetched = PartCache::default();
        }
    }

    /// Reads those of the parts that the view does not have yet. An error can be ignored here. The
    /// parts are then read one at a time, and the read of the affected part reports the error.
    pub(crate) fn fetch_parts(&mut self, mut keys: Vec<Key>) {
        keys.retain(|key| !self.has_part(key));
        // Fetching a single part in advance would save no round trip.
        if keys.len() < 2 {
            return;
        }
        let Some(runtime) = &self.runtime else { return };

        let read = match &self.snapshot {
            Some(snapshot) => snapshot.read_many(&keys),
            None => self.resources.store.read_many(&keys, self.consistency),
        };
        let Ok(read) = runtime.block_on(read) else { return };
        self.parts.needs_validation = true;

        if self.resources.store.capabilities().common_snapshot {
            for (key, entry) in keys.into_iter().zip(read.value) {
                self.parts.fetched.insert(key, entry.and_then(|entry| entry.value));
            }
            return;
        }

        // Each part needs its own condition, so it gets a slot.
        for (key, entry) in keys.into_iter().zip(read.value) {
            if !self.has_part(&key) {
                self.insert(&key, entry);
            }
        }
        self.reservations.push(read.reservation);
    }

    /// Reads parts in the background so that the store caches them. The values and any error are
    /// discarded, because the transaction that needs a part reads it again.
    pub(crate) fn warm_cache(&self, keys: Vec<Key>) {
        if keys.is_empty() {
            return;
        }
        let Some(runtime) = self.runtime.clone().or_else(|| Handle::try_current().ok()) else {
            return;
        };

        let store = Arc::clone(&self.resources.store);
        runtime.spawn(async move {
            let keys: Vec<&str> = keys.iter().map(Key::as_str).collect();
            let _ = store.read_each(&keys, Consistency::Stale, &mut |_| true).await;
        });
    }

    /// Returns the error for parts that do not fit together. Usually another node has changed the
    /// collection. The validation of the head then fails, and no client sees this error.
    pub(crate) fn inconsistent_parts(&self, head: &Key) -> ViewError {
        let problem = format!("the elements of {head:?} are incomplete");
        let error = if self.resources.store.capabilities().common_snapshot {
            StoreError::Corrupt(problem)
        } else {
            // This store has no common snapshot, so even the validation can see an incomplete
            // commit. The attempt counts as a conflict, because the data need not be corrupt.
            self.parts.incomplete.get_or_init(|| head.clone());
            RejectionReason::Contention.caused_by(problem)
        };
        ServiceError::from(error).into()
    }

    /// Counts an access to a part. Fails if the job must move to a thread or has run out of time.
    pub(crate) fn check_time(&mut self) -> Result<(), ViewError> {
        // A bundle is a list of transactions (jobs) that share one commit. A job that uses parts
        // may see the pending writes of earlier jobs, and must wait for the bundle's validation.
        self.usage.may_see_others = true;

        self.parts.accesses = self.parts.accesses.wrapping_add(1);
        if !self.parts.accesses.is_multiple_of(ACCESSES_PER_TIME_CHECK) {
            return Ok(());
        }

        let now = Instant::now();
        let elapsed = now - *self.started.get_or_insert(now);
        if elapsed > self.time_limits().inline && !self.is_on_thread() {
            self.require_thread()?;
        }

        let exceeds_transaction_limit = elapsed > self.time_limits().transaction;
        let delays_other_jobs = self.time_limit.is_some_and(|limit| now >= limit);
        if exceeds_transaction_limit || delays_other_jobs {
            Err(ViewError::TimedOut)
        } else {
            Ok(())
        }
    }

    fn has_part(&self, key: &Key) -> bool {
        self.parts.fetched.values.contains_key(key) || self.find_slot(key).is_some()
    }
}
