//! Tracks whether the reads of a view show one state of the store.
//!
//! A transaction leaves the final check to the conditions of its commit. A read without locks has no
//! commit, so it reads some keys again. Its parts belong to a head if the head's revision is
//! unchanged. If it has loaded undeclared keys, it reads all of its keys at one point in time.

use std::sync::OnceLock;

use foldhash::HashSet;
use kvstore_types::{Entry, Key, Projection, Timestamp, limits::READ_KEYS_MAX};

use super::{
    concurrent_reads::read_concurrently,
    slots::{Slots, revision_of},
    store_reader::StoreReader,
};
use crate::{ServiceError, limits::TRANSACTION_READS_MAX};

#[derive(Default)]
pub(super) struct ReadValidation {
    /// The keys that have changed between two reads of this view.
    changed_keys: Vec<Key>,
    /// The key and the time of the latest write that is newer than this view.
    later_write: Option<(Key, Timestamp)>,
    /// A collection of which the view has seen an incomplete commit.
    incomplete_collection: OnceLock<Key>,
    /// Whether a read without locks cannot be validated, so that it must be repeated on a snapshot
    /// or as a transaction.
    must_repeat: bool,
    /// Whether parts were read without a condition, so that their heads must be validated.
    has_read_parts: bool,
    /// Whether many undeclared keys were read since the view was last validated.
    has_undeclared_reads: bool,
    /// Whether no read was linearizable, so that only a write can validate the reads.
    may_be_stale: bool,
    /// The number of leading slots that were read from one snapshot.
    snapshot_slot_count: usize,
}

impl ReadValidation {
    pub(super) fn record_change(&mut self, key: Key) {
        self.changed_keys.push(key);
    }

    pub(super) fn record_later_write(&mut self, key: &Key, written_at: Timestamp) {
        if self.later_write().is_none_or(|latest| written_at > latest) {
            self.later_write = Some((key.clone(), written_at));
        }
    }

    pub(super) fn later_write(&self) -> Option<Timestamp> {
        self.later_write.as_ref().map(|(_, written_at)| *written_at)
    }

    /// Makes the later write a conflict. A busy key could be too new in every attempt, so this counts
    /// as a read on demand, which is repeated on a snapshot.
    pub(super) fn reject_later_write(&mut self) {
        self.changed_keys.extend(self.later_write.as_ref().map(|(key, _)| key.clone()));
        self.record_undeclared_reads();
    }

    pub(super) fn record_incomplete_commit(&self, head: &Key) {
        self.incomplete_collection.get_or_init(|| head.clone());
    }

    pub(super) const fn require_repetition(&mut self) {
        self.must_repeat = true;
    }

    pub(super) const fn record_part_read(&mut self) {
        self.has_read_parts = true;
    }

    pub(super) const fn record_undeclared_reads(&mut self) {
        self.has_undeclared_reads = true;
    }

    pub(super) const fn mark_as_possibly_stale(&mut self) {
        self.may_be_stale = true;
    }

    pub(super) const fn record_common_read(&mut self, slot_count: usize) {
        self.snapshot_slot_count = slot_count;
    }

    pub(super) const fn may_be_stale(&self) -> bool {
        self.may_be_stale
    }

    /// Returns whether the reads are already known to be unusable.
    pub(super) const fn has_failed(&self) -> bool {
        self.must_repeat || !self.changed_keys.is_empty()
    }

    pub(super) const fn has_read_on_demand(&self) -> bool {
        self.has_read_parts || self.has_undeclared_reads
    }

    /// Returns whether the reads of a commit with these numbers of slots and items are known to show
    /// one state of the store.
    pub(super) const fn is_consistent(&self, slot_count: usize, item_count: usize) -> bool {
        !self.has_read_parts && (slot_count == self.snapshot_slot_count || item_count == 1)
    }

    /// Returns the keys that are known to have changed while the transactions ran.
    pub(super) fn into_changed_keys(self) -> HashSet<Key> {
        self.changed_keys.into_iter().chain(self.incomplete_collection.into_inner()).collect()
    }

    /// Returns whether what a read without locks has seen since the last call is consistent.
    pub(super) async fn validate(
        &mut self,
        slots: &Slots,
        reader: &StoreReader,
    ) -> Result<bool, ServiceError> {
        if self.has_failed() || self.incomplete_collection.get().is_some() {
            return Ok(false);
        }

        let has_read_parts = std::mem::take(&mut self.has_read_parts);
        let has_undeclared_reads = std::mem::take(&mut self.has_undeclared_reads);
        if has_undeclared_reads {
            // The heads are among the keys.
            Box::pin(are_all_keys_unchanged(slots, reader)).await
        } else if !has_read_parts {
            Ok(true)
        } else if reader.reads_locally() {
            are_local_heads_unchanged(slots, reader).await
        } else {
            are_remote_heads_unchanged(slots, reader).await
        }
    }
}

/// Returns whether the store can read this number of keys at one point in time.
pub(super) fn can_read_at_once(reader: &StoreReader, key_count: usize) -> bool {
    key_count <= READ_KEYS_MAX && reader.has_common_snapshot()
}

/// Returns whether one read of all keys in the view finds the entries that the view has.
async fn are_all_keys_unchanged(slots: &Slots, reader: &StoreReader) -> Result<bool, ServiceError> {
    let keys = slots.keys();
    if !can_read_at_once(reader, keys.len()) {
        return Ok(false);
    }

    let result = reader.store().read_many(&keys, reader.consistency()).await;
    let read = match result.map_err(ServiceError::from) {
        Ok(read) => read,
        Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => {
            return Ok(false);
        }
        Err(error) => return Err(error),
    };

    let mut entries = keys.iter().zip(&read.value);
    Ok(entries.all(|(key, current)| {
        revision_of(current.as_ref()) == revision_of(slots.stored_entry(key))
    }))
}

async fn are_local_heads_unchanged(
    slots: &Slots,
    reader: &StoreReader,
) -> Result<bool, ServiceError> {
    let store = reader.store();
    let mut is_valid = true;
    for slot in slots.iter().filter(|slot| slot.guards_parts()) {
        let current =
            store.start_read(slot.key(), Projection::Header, reader.consistency()).await?;
        is_valid &= revision_of(current.as_ref()) == slot.revision();
    }
    Ok(is_valid)
}

async fn are_remote_heads_unchanged(
    slots: &Slots,
    reader: &StoreReader,
) -> Result<bool, ServiceError> {
    let heads = slots.iter().filter(|slot| slot.guards_parts());
    let keys: Vec<_> = heads.map(|slot| (slot.key(), Projection::Header)).collect();

    let mut is_valid = true;
    for chunk in keys.chunks(READ_KEYS_MAX) {
        read_remote_chunk(reader, chunk, |key, current| {
            is_valid &= revision_of(current.as_ref()) == revision_of(slots.stored_entry(key));
        })
        .await?;
    }
    Ok(is_valid)
}

/// Passes the current entry of each key to `on_entry`.
async fn read_remote_chunk(
    reader: &StoreReader,
    chunk: &[(&Key, Projection)],
    mut on_entry: impl FnMut(&Key, Option<Entry>),
) -> Result<(), ServiceError> {
    let store = &**reader.store();

    // Each statement on a sharded table visits every shard, so one statement for many keys is
    // faster. If it fails, the keys are read separately.
    if chunk.len() > TRANSACTION_READS_MAX {
        let keys: Vec<Key> = chunk.iter().map(|(key, _)| (*key).clone()).collect();
        if let Ok(read) = store.read_many(&keys, reader.consistency()).await {
            for (key, current) in keys.iter().zip(read.value) {
                on_entry(key, current);
            }
            return Ok(());
        }
    }

    Ok(Box::pin(read_concurrently(store, chunk, reader.consistency(), on_entry)).await?)
}
