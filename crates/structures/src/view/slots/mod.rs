//! The entries and pending writes of a view, with one slot for each key. The slots are in order of
//! first use, which is also their order in the batch and in the change feed.

mod pending_write;
mod undo_log;

use std::collections::hash_map;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt};
use kvstore_types::{
    Condition, Entry, Header, Item, Key, MediaType, Mutation, Projection, Revision, Ttl, Value,
    limits::ITEM_OVERHEAD_BYTES,
};
use smallvec::SmallVec;

pub(super) use self::pending_write::{PendingDocument, PendingWrite};
use self::{
    pending_write::WriteHistory,
    undo_log::{UndoLog, UndoPosition},
};
use super::listings::is_ordinary_key;
use crate::{
    formats::{head::is_paged_head, value::TransactionValue},
    hidden::part_keys::is_part,
};

pub(super) struct Slots {
    slots: SmallVec<KeySlot, 1>,
    /// The index of each slot but the first, so that a view of one key allocates no map.
    indexes: HashMap<Key, usize>,
    undo_log: UndoLog,
    written: WrittenSize,
    has_paged_heads: bool,
}

/// The number of pending writes, and the total size of their values.
#[derive(Clone, Copy, Default)]
pub(super) struct WrittenSize {
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

/// The items of the batch that commits the slots. An item has only the last write of its key, so the
/// other fields tell what the earlier writes have done.
pub(super) struct SlotItems {
    pub(super) items: Vec<Item>,
    /// The indexes of the items whose key was deleted and created again.
    pub(super) recreated: Vec<usize>,
    /// The keys that were created and deleted again, so that the store may never see them.
    pub(super) transient_keys: Vec<Key>,
}

/// The state to which the pending writes can be rolled back.
pub(super) struct Savepoint {
    position: UndoPosition,
    written: WrittenSize,
}

impl Slots {
    #[inline(always)]
    pub(super) fn with_capacity(keys: usize) -> Self {
        Self {
            slots: SmallVec::with_capacity(keys),
            indexes: HashMap::with_capacity(keys.saturating_sub(1)),
            undo_log: UndoLog::default(),
            written: WrittenSize::default(),
            has_paged_heads: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KeySlot> {
        self.slots.iter()
    }

    #[inline]
    pub(super) fn find(&self, key: &Key) -> Option<&KeySlot> {
        self.slots.get(self.index_of(key)?)
    }

    pub(super) fn find_mut(&mut self, key: &Key) -> Option<&mut KeySlot> {
        let index = self.index_of(key)?;
        self.slots.get_mut(index)
    }

    /// Returns the index and the slot of a key, which it adds if necessary.
    #[inline]
    pub(super) fn find_or_add(&mut self, key: &Key) -> Option<(usize, &mut KeySlot)> {
        let index = self.index_of(key).unwrap_or_else(|| self.add_slot(key));
        Some((index, self.slots.get_mut(index)?))
    }

    /// Adds a slot unless the key has one, and returns whether it did. This hashes the key only
    /// once.
    pub(super) fn add_if_new(&mut self, key: &Key) -> bool {
        if self.is_first(key) {
            return false;
        }

        let index = self.slots.len();
        if index > 0 {
            let hash_map::Entry::Vacant(vacant) = self.indexes.entry(key.clone()) else {
                return false;
            };
            vacant.insert(index);
        }
        self.slots.push(KeySlot::new(key.clone()));
        true
    }

    /// Records the stored entry of a key. Only `TransactionView::insert` may call this.
    #[inline]
    pub(super) fn insert(&mut self, key: &Key, entry: Option<Entry>) {
        self.has_paged_heads |= entry.as_ref().is_some_and(is_paged_entry);
        if let Some((_, slot)) = self.find_or_add(key) {
            slot.stored = entry.map_or(StoredEntry::Absent, StoredEntry::Present);
        }
    }

    pub(super) const fn has_paged_heads(&self) -> bool {
        self.has_paged_heads
    }

    pub(super) fn stored_entry(&self, key: &Key) -> Option<&Entry> {
        self.find(key)?.entry()
    }

    /// Returns the keys, except for parts.
    pub(super) fn keys(&self) -> Vec<Key> {
        self.iter().map(KeySlot::key).filter(|key| !is_part(key.as_str())).cloned().collect()
    }

    /// Returns the total size of the values that were read.
    pub(super) fn bytes_read(&self) -> usize {
        self.iter().map(KeySlot::stored_bytes).sum()
    }

    /// Returns the approximate memory of the entries and pending writes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes_read() + self.written.bytes + self.len() * ITEM_OVERHEAD_BYTES
    }

    pub(super) const fn written(&self) -> WrittenSize {
        self.written
    }

    /// Replaces the pending write of a slot, if `check` accepts the resulting size of all writes.
    #[inline]
    pub(super) fn write<E>(
        &mut self,
        index: usize,
        change: PendingWrite,
        check: impl FnOnce(WrittenSize) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut written = self.written;
        match self.slots.get(index) {
            Some(slot) if slot.is_written() => written.bytes -= slot.change.value_bytes(),
            _ => written.keys += 1,
        }
        written.bytes += change.value_bytes();
        check(written)?;

        self.written = written;
        self.undo_log.replace(&mut self.slots, index, change);
        Ok(())
    }

    /// Adds a last write to a slot, which no limit refuses and no savepoint covers.
    pub(super) fn write_beyond_limits(&mut self, key: &Key, change: PendingWrite) {
        if let Some(slot) = self.find_mut(key) {
            slot.change = change;
        }
    }

    pub(super) const fn savepoint(&mut self) -> Savepoint {
        Savepoint { position: self.undo_log.begin(), written: self.written }
    }

    pub(super) fn release(&mut self, savepoint: Savepoint) {
        self.undo_log.release(savepoint.position, &mut self.slots);
    }

    pub(super) fn roll_back(&mut self, savepoint: Savepoint) {
        self.undo_log.roll_back(savepoint.position, &mut self.slots);
        self.written = savepoint.written;
    }

    pub(super) fn into_items(self) -> SlotItems {
        let items = Vec::with_capacity(self.slots.len());
        let mut result = SlotItems { items, recreated: Vec::new(), transient_keys: Vec::new() };

        for slot in self.slots {
            if slot.history.has_put && slot.history.has_delete && is_ordinary_key(slot.key.as_str())
            {
                match (&slot.change, &slot.stored) {
                    (PendingWrite::Unchanged, _)
                    | (PendingWrite::Delete, StoredEntry::Present(_)) => {}
                    (PendingWrite::Delete, _) => result.transient_keys.push(slot.key.clone()),
                    (_, StoredEntry::Absent) => {}
                    _ => result.recreated.push(result.items.len()),
                }
            }
            result.items.extend(slot.into_item());
        }
        result
    }

    #[inline]
    fn index_of(&self, key: &Key) -> Option<usize> {
        if self.is_first(key) { Some(0) } else { self.indexes.get(key).copied() }
    }

    #[inline]
    fn is_first(&self, key: &Key) -> bool {
        self.slots.first().is_some_and(|slot| slot.key == *key)
    }

    #[inline(never)]
    fn add_slot(&mut self, key: &Key) -> usize {
        let index = self.slots.len();
        if index > 0 {
            self.indexes.insert(key.clone(), index);
        }
        self.slots.push(KeySlot::new(key.clone()));
        index
    }
}

/// A *slot* is the state of one key in a view: its stored entry, how the transactions depend on
/// that entry, and its pending write.
#[derive(Clone)]
pub(super) struct KeySlot {
    key: Key,
    stored: StoredEntry,
    dependency: ReadDependency,
    change: PendingWrite,
    history: WriteHistory,
    /// The latest pending value that is known to be valid JSON.
    valid_json: Option<Bytes>,
    /// The number of the last transaction that used the key, or 0 for none.
    last_user: usize,
    /// The nesting depth of the innermost savepoint whose undo log covers the slot, or 0 for none.
    saved_at_depth: u32,
}

impl KeySlot {
    const fn new(key: Key) -> Self {
        Self {
            key,
            stored: StoredEntry::Unread,
            dependency: ReadDependency::Nothing,
            change: PendingWrite::Unchanged,
            history: WriteHistory { has_put: false, has_delete: false },
            valid_json: None,
            last_user: 0,
            saved_at_depth: 0,
        }
    }

    pub(super) const fn key(&self) -> &Key {
        &self.key
    }

    pub(super) const fn is_written(&self) -> bool {
        !self.change.is_unchanged()
    }

    /// Returns the value that the commit will store, if any.
    pub(super) const fn pending_value(&self) -> Option<&TransactionValue> {
        self.change.value()
    }

    pub(super) const fn pending_document(&self) -> Option<&PendingDocument> {
        if let PendingWrite::Document(pending) = &self.change { Some(pending) } else { None }
    }

    pub(super) const fn pending_document_mut(&mut self) -> Option<&mut PendingDocument> {
        if let PendingWrite::Document(pending) = &mut self.change { Some(pending) } else { None }
    }

    pub(super) const fn was_read(&self) -> bool {
        !matches!(self.stored, StoredEntry::Unread)
    }

    /// Adds a dependency. The strongest one determines the slot's condition in the commit.
    pub(super) fn depend_on(&mut self, dependency: ReadDependency) {
        self.dependency = self.dependency.max(dependency);
    }

    /// Records the number of the transaction that uses the key, and returns that of the last one.
    pub(super) const fn replace_user(&mut self, number: usize) -> usize {
        std::mem::replace(&mut self.last_user, number)
    }

    /// Makes later transactions find the slot as if none had used it.
    pub(super) const fn forget_use(&mut self) {
        self.dependency = ReadDependency::Nothing;
        self.last_user = 0;
    }

    /// Returns whether a change of this key would invalidate parts that were read. That applies to
    /// the head of a paged collection, and to a part that was itself read with a condition.
    pub(super) fn guards_parts(&self) -> bool {
        self.dependency == ReadDependency::Revision
            && (is_part(self.key.as_str()) || self.entry().is_some_and(is_paged_entry))
    }

    pub(super) fn revision(&self) -> Option<Revision> {
        revision_of(self.entry())
    }

    /// Returns the size of the value that was read.
    pub(super) fn stored_bytes(&self) -> usize {
        self.entry().and_then(|entry| entry.value.as_ref()).map_or(0, |value| value.len())
    }

    /// Returns the stored entry, if it has been read and exists.
    pub(super) const fn entry(&self) -> Option<&Entry> {
        match &self.stored {
            StoredEntry::Present(entry) => Some(entry),
            StoredEntry::Unread | StoredEntry::Absent => None,
        }
    }

    /// Returns whether the store must be read before the slot can serve this projection.
    pub(super) fn needs_read(&self, projection: Projection) -> bool {
        match &self.stored {
            StoredEntry::Unread => true,
            StoredEntry::Absent => false,
            StoredEntry::Present(entry) => projection == Projection::Full && entry.value.is_none(),
        }
    }

    /// Returns whether the transaction sees no value, or JSON that needs no validation.
    pub(super) fn is_missing_or_valid_json(&self) -> bool {
        match &self.change {
            PendingWrite::Unchanged => match self.entry() {
                Some(entry) => is_json(entry.media_type.as_ref()),
                None => true,
            },
            PendingWrite::Delete => true,
            PendingWrite::Document(pending) => pending.is_valid_json,
            PendingWrite::Put(value) => {
                is_json(value.media_type.as_ref()) && self.is_validated_buffer(&value.bytes)
            }
        }
    }

    /// Returns whether `bytes` is the very buffer of a value that is known to be valid JSON. The
    /// slot keeps those buffers alive, so no other value can have their address.
    fn is_validated_buffer(&self, bytes: &[u8]) -> bool {
        let mut validated = [self.valid_json.as_deref(), self.stored_json()].into_iter().flatten();
        validated.any(|buffer| std::ptr::eq(buffer, bytes))
    }

    fn stored_json(&self) -> Option<&[u8]> {
        let entry = self.entry()?;
        if is_json(entry.media_type.as_ref()) { entry.value.as_deref() } else { None }
    }

    /// Spares the commit from parsing the pending value, which `HINCRBY` on a hash with hundreds of
    /// fields needs.
    pub(super) fn mark_as_valid_json(&mut self) {
        self.valid_json = self.change.value().map(|value| value.bytes.clone());
    }

    /// Returns the key's item in the commit, or `None` if there is nothing to write or check.
    pub(super) fn into_item(self) -> Option<Item> {
        let is_valid_json = self.is_missing_or_valid_json();
        let header = self.entry().map(|entry| entry.header);
        let condition = self.dependency.condition(header.as_ref());

        let put = |TransactionValue { bytes, media_type, ttl }| {
            let value = match media_type {
                None => bytes.into(),
                Some(_) if is_valid_json => Value::from_stored(bytes, media_type),
                Some(_) => validated_value(bytes, media_type),
            };

            // An update keeps the stored expiry, so the batch need not repeat it.
            let current_ttl = header.and_then(|header| header.expires_at).map(Ttl::until);
            let is_header_checked = self.dependency == ReadDependency::Revision;
            let keeps_expiry = ttl.is_some() && ttl == current_ttl;
            if is_header_checked && keeps_expiry {
                Mutation::Update { value }
            } else {
                Mutation::Put { value, ttl }
            }
        };

        let mutation = match self.change {
            PendingWrite::Unchanged if condition.is_none() => return None,
            PendingWrite::Unchanged => Mutation::Check,
            PendingWrite::Delete => Mutation::Delete,
            PendingWrite::Put(value) => put(value),
            // A transaction serializes its documents when it ends, so this is only a safeguard.
            PendingWrite::Document(pending) => {
                put(TransactionValue { bytes: pending.document.to_json(), ..pending.header })
            }
        };
        Some(Item { key: self.key, mutation, condition })
    }
}

/// How the transaction depends on the stored entry. It becomes a condition of the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReadDependency {
    Nothing,
    Presence,
    Revision,
}

impl ReadDependency {
    /// Returns the condition that the entry with this header, or its absence, is unchanged.
    const fn condition(self, header: Option<&Header>) -> Option<Condition> {
        match (self, header) {
            (Self::Nothing, _) => None,
            (_, None) => Some(Condition::Absent),
            (Self::Presence, Some(_)) => Some(Condition::Present),
            (Self::Revision, Some(header)) => Some(Condition::Revision(header.revision)),
        }
    }
}

/// The state of a key in the store, as far as the transaction has read it.
#[derive(Clone)]
enum StoredEntry {
    Unread,
    Absent,
    Present(Entry),
}

pub(super) fn revision_of(entry: Option<&Entry>) -> Option<Revision> {
    entry.map(|entry| entry.header.revision)
}

#[inline]
pub(super) fn is_paged_entry(entry: &Entry) -> bool {
    is_paged_head(entry.media_type.as_ref(), entry.value.as_deref().unwrap_or_default())
}

fn is_json(media_type: Option<&MediaType>) -> bool {
    media_type.is_some_and(MediaType::is_json)
}

/// Builds the value to store. It loses its media type if the bytes are not valid for that type.
fn validated_value(bytes: Bytes, media_type: Option<MediaType>) -> Value {
    Value::new(bytes.clone(), media_type).unwrap_or_else(|_| bytes.into())
}
