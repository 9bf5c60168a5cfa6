//! The consumer groups of a stream, their consumers and their pending entries. Every change also
//! rewrites the value under the stream's key, so that value's revision guards all of them. Optional
//! numbers are stored plus one, so 0 means none.
//!
//! Each group, consumer and directory is a hidden entry called a *record*. The stream is the
//! *parent* of its groups, and a group is the parent of its consumers. A child's record ID is a
//! hash of its parent's ID and its name, so a lookup by name needs no directory. A pending entry is
//! a row in its group's table, and its ID also appears in the table of the consumer that owns it.
//!
//! ```text
//! directory   table of the record IDs of all groups, or of one group's consumers
//! group       name, last delivered ID, entries read, table of pending entries
//! consumer    name, seen time, active time, table of the IDs of its pending entries
//! pending     record ID of the consumer, delivery time, number of deliveries
//! ```
//!
//! A *table* is sorted by ID. `set(id, Some(value))` stores a row, `set(id, None)` removes the row,
//! and both return the previous value. Likewise, `write_record(id, None)` deletes a record.

#![allow(clippy::missing_errors_doc, reason = "every method fails as `ViewError` describes")]

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use super::{
    group_tables::{SortedTable, StreamGroups},
    part_keys::hash,
};
use crate::{
    ServiceError, ViewError,
    limits::{GROUP_NAME_BYTES_MAX, GROUP_RECORDS_MAX},
};

/// The ID that stands for the stream as the parent of all groups.
pub(super) const STREAM: u128 = 0;
/// The start and the count with which `children` returns a whole directory.
const LOWEST_ID: u128 = 0;
const ALL_CHILDREN: u64 = u64::MAX;

#[derive(Debug, Default)]
pub struct ConsumerGroup {
    pub name: Bytes,
    pub last_delivered_id: u128,
    pub entries_read: Option<u64>,
    pub(super) id: u128,
    pending: SortedTable,
}

/// A member of a group. Its times are Unix timestamps in milliseconds.
#[derive(Debug, Default)]
pub struct Consumer {
    pub name: Bytes,
    /// This can be in the near future, so that a consumer need not be saved each time it polls.
    pub seen_time: u64,
    pub active_time: Option<u64>,
    id: u128,
    pending: SortedTable,
}

/// An entry that has been delivered but not acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct PendingEntry {
    pub id: u128,
    pub delivery_time: u64,
    pub deliveries: u64,
    owner: u128,
}

impl ConsumerGroup {
    #[must_use]
    pub const fn pending_count(&self) -> u64 {
        self.pending.length
    }
}

impl Consumer {
    #[must_use]
    pub const fn pending_count(&self) -> u64 {
        self.pending.length
    }
}

impl PendingEntry {
    fn decode(id: u128, mut value: &[u8]) -> Result<Self, DecodeError> {
        let owner = u128::from_be_bytes(value.take_array()?);
        let delivery_time = value.take_varint()?;
        let deliveries = value.take_varint()?;
        Ok(Self { id, delivery_time, deliveries, owner })
    }
}

/// A method that changes a group or a consumer that was passed to it leaves saving it to the caller.
impl StreamGroups<'_> {
    pub fn group(&mut self, name: &[u8]) -> Result<Option<ConsumerGroup>, ViewError> {
        self.read_group(child_id(STREAM, name))
    }

    pub fn consumer(
        &mut self,
        group: &ConsumerGroup,
        name: &[u8],
    ) -> Result<Option<Consumer>, ViewError> {
        self.read_consumer(child_id(group.id, name))
    }

    pub fn owner(&mut self, entry: &PendingEntry) -> Result<Consumer, ViewError> {
        self.read_consumer(entry.owner)?.ok_or_else(|| self.inconsistency())
    }

    /// Returns the names of a group's consumers, or else those of the groups, in order.
    pub fn names(&mut self, group: Option<&ConsumerGroup>) -> Result<Vec<Bytes>, ViewError> {
        let parent = group.map_or(STREAM, |group| group.id);
        let mut names = Vec::new();
        // These reservations limit the list while it grows.
        let mut reservations = Vec::new();

        for id in self.children(parent, LOWEST_ID, ALL_CHILDREN)? {
            // The records of both groups and consumers start with the name.
            let name = self.read_record(id, |record| {
                (&mut &record[..]).take_bytes().map(Bytes::copy_from_slice)
            })?;
            let name = name.ok_or_else(|| self.inconsistency())?;
            reservations.push(self.view.reserve(name.len() + size_of::<Consumer>())?);
            names.push(name);
        }

        names.sort_unstable();
        Ok(names)
    }

    pub fn consumer_count(&mut self, group: &ConsumerGroup) -> Result<u64, ViewError> {
        Ok(self.directory(group.id)?.length)
    }

    /// Returns a group, which must be saved if it is new.
    pub fn group_or_new(&mut self, name: &[u8]) -> Result<ConsumerGroup, ViewError> {
        if let Some(group) = self.group(name)? {
            return Ok(group);
        }

        let count = self.stream.group_count().checked_add(1).ok_or_else(|| self.inconsistency())?;
        self.head()?.count = count;

        let id = self.add_child(STREAM, name)?;
        Ok(ConsumerGroup { name: Bytes::copy_from_slice(name), id, ..ConsumerGroup::default() })
    }

    /// Returns a consumer, which must be saved if it is new. A new one has a `seen_time` of 0.
    pub fn consumer_or_new(
        &mut self,
        group: &ConsumerGroup,
        name: &[u8],
    ) -> Result<Consumer, ViewError> {
        if let Some(consumer) = self.consumer(group, name)? {
            return Ok(consumer);
        }

        let id = self.add_child(group.id, name)?;
        Ok(Consumer { name: Bytes::copy_from_slice(name), id, ..Consumer::default() })
    }

    pub fn save_group(&mut self, group: &ConsumerGroup) -> Result<(), ViewError> {
        let mut record = Vec::with_capacity(64);
        record.put_bytes(&group.name);
        record.extend(group.last_delivered_id.to_be_bytes());
        record.put_varint(group.entries_read.map_or(0, |count| count.saturating_add(1)));
        self.write_record(group.id, Some(group.pending.encode(record)))
    }

    pub fn save_consumer(&mut self, consumer: &Consumer) -> Result<(), ViewError> {
        let mut record = Vec::with_capacity(96);
        record.put_bytes(&consumer.name);
        record.put_varint(consumer.seen_time);
        record.put_varint(consumer.active_time.map_or(0, |time| time.saturating_add(1)));
        self.write_record(consumer.id, Some(consumer.pending.encode(record)))
    }

    pub fn delete_group(&mut self, mut group: ConsumerGroup) -> Result<(), ViewError> {
        for id in self.children(group.id, LOWEST_ID, ALL_CHILDREN)? {
            let mut consumer = self.read_consumer(id)?.ok_or_else(|| self.inconsistency())?;
            self.table(&mut consumer.pending).clear()?;
            self.remove_child(group.id, id)?;
        }
        self.table(&mut group.pending).clear()?;

        let count = self.stream.group_count().checked_sub(1).ok_or_else(|| self.inconsistency())?;
        self.head()?.count = count;
        self.remove_child(STREAM, group.id)
    }

    pub fn delete_consumer(
        &mut self,
        group: &mut ConsumerGroup,
        mut consumer: Consumer,
    ) -> Result<(), ViewError> {
        for start in (0..consumer.pending.length).step_by(GROUP_RECORDS_MAX) {
            let ranks = start..start + GROUP_RECORDS_MAX as u64;
            for (id, _) in self.table(&mut consumer.pending).rows(ranks)? {
                self.table(&mut group.pending).set(id, None)?;
            }
        }

        self.table(&mut consumer.pending).clear()?;
        self.remove_child(group.id, consumer.id)
    }

    /// Returns the next pending entries of a group or of one consumer, starting at the ID `from`.
    /// A large `count` is capped, so only an empty result marks the end.
    pub fn pending(
        &mut self,
        (group, consumer): (&mut ConsumerGroup, Option<&mut Consumer>),
        from: u128,
        count: u64,
    ) -> Result<Vec<PendingEntry>, ViewError> {
        let count = count.min(GROUP_RECORDS_MAX as u64);
        let Some(consumer) = consumer else {
            let rows = self.table(&mut group.pending).rows_from(from, count)?;
            return rows.iter().map(|(id, value)| self.decode_pending(*id, value)).collect();
        };

        let rows = self.table(&mut consumer.pending).rows_from(from, count)?;
        rows.iter()
            .map(|(id, _)| self.find_pending(group, *id)?.ok_or_else(|| self.inconsistency()))
            .collect()
    }

    pub fn find_pending(
        &mut self,
        group: &mut ConsumerGroup,
        id: u128,
    ) -> Result<Option<PendingEntry>, ViewError> {
        // `pending` returns the first entry at or after `id`, which may be a different entry.
        Ok(self.pending((group, None), id, 1)?.pop().filter(|entry| entry.id == id))
    }

    pub fn pending_id_at(
        &mut self,
        group: &mut ConsumerGroup,
        rank: u64,
    ) -> Result<Option<u128>, ViewError> {
        Ok(self.table(&mut group.pending).rows(rank..rank + 1)?.pop().map(|(id, _)| id))
    }

    /// Makes an entry pending for a consumer, and takes it from its previous owner.
    pub fn assign(
        &mut self,
        (group, consumer): (&mut ConsumerGroup, &mut Consumer),
        id: u128,
        (delivery_time, deliveries): (u64, u64),
    ) -> Result<(), ViewError> {
        let mut value = Vec::with_capacity(36);
        value.extend(consumer.id.to_be_bytes());
        value.put_varint(delivery_time);
        value.put_varint(deliveries);

        if let Some(previous) = self.table(&mut group.pending).set(id, Some(&value))? {
            self.take_from_owner(&self.decode_pending(id, &previous)?, Some(consumer))?;
        }

        // A consumer's table needs only the IDs, so its rows have empty values.
        self.table(&mut consumer.pending).set(id, Some(&[])).map(drop)
    }

    /// Removes a pending entry, and returns whether it existed. If the caller is going to save a
    /// consumer, it must pass that consumer, which may be the owner.
    pub fn acknowledge(
        &mut self,
        (group, consumer): (&mut ConsumerGroup, Option<&mut Consumer>),
        id: u128,
    ) -> Result<bool, ViewError> {
        let Some(previous) = self.table(&mut group.pending).set(id, None)? else {
            return Ok(false);
        };
        self.take_from_owner(&self.decode_pending(id, &previous)?, consumer).map(|()| true)
    }

    /// Returns up to `count` record IDs of a parent's children, starting at the ID `from`.
    pub(super) fn children(
        &mut self,
        parent: u128,
        from: u128,
        count: u64,
    ) -> Result<Vec<u128>, ViewError> {
        let mut directory = self.directory(parent)?;
        let rows = self.table(&mut directory).rows_from(from, count)?;
        Ok(rows.into_iter().map(|(id, _)| id).collect())
    }

    pub(super) fn read_group(&mut self, id: u128) -> Result<Option<ConsumerGroup>, ViewError> {
        self.read_record(id, |record| {
            let mut rest = &record[..];
            Ok(ConsumerGroup {
                id,
                name: record.slice_ref(rest.take_bytes()?),
                last_delivered_id: u128::from_be_bytes(rest.take_array()?),
                entries_read: rest.take_varint()?.checked_sub(1),
                pending: SortedTable::decode(record, rest)?,
            })
        })
    }

    pub(super) fn read_consumer(&mut self, id: u128) -> Result<Option<Consumer>, ViewError> {
        self.read_record(id, |record| {
            let mut rest = &record[..];
            Ok(Consumer {
                id,
                name: Bytes::copy_from_slice(rest.take_bytes()?),
                seen_time: rest.take_varint()?,
                active_time: rest.take_varint()?.checked_sub(1),
                pending: SortedTable::decode(record, rest)?,
            })
        })
    }

    /// Removes an entry from its owner's table. If the owner is `loaded`, which the caller is going
    /// to save, this changes that copy. Saving `loaded` would otherwise undo the removal.
    fn take_from_owner(
        &mut self,
        entry: &PendingEntry,
        loaded: Option<&mut Consumer>,
    ) -> Result<(), ViewError> {
        if let Some(owner) = loaded.filter(|consumer| consumer.id == entry.owner) {
            return self.table(&mut owner.pending).set(entry.id, None).map(drop);
        }

        let mut owner = self.owner(entry)?;
        self.table(&mut owner.pending).set(entry.id, None)?;
        self.save_consumer(&owner)
    }

    fn decode_pending(&self, id: u128, value: &[u8]) -> Result<PendingEntry, ViewError> {
        PendingEntry::decode(id, value).map_err(|_| self.inconsistency())
    }

    /// A parent without children has no directory record, and gets an empty table.
    fn directory(&mut self, parent: u128) -> Result<SortedTable, ViewError> {
        let directory =
            self.read_record(directory_id(parent), |record| SortedTable::decode(record, record))?;
        Ok(directory.unwrap_or_default())
    }

    fn add_child(&mut self, parent: u128, name: &[u8]) -> Result<u128, ViewError> {
        if name.len() > GROUP_NAME_BYTES_MAX {
            let reason = format!(
                "the name of a group or consumer must not exceed {GROUP_NAME_BYTES_MAX} bytes"
            );
            return Err(ServiceError::InvalidCollection { reason, item: None }.into());
        }

        let id = child_id(parent, name);
        self.edit_directory(parent, id, Some(&[])).map(|()| id)
    }

    fn remove_child(&mut self, parent: u128, id: u128) -> Result<(), ViewError> {
        self.edit_directory(parent, id, None)?;
        self.write_record(id, None)
    }

    fn edit_directory(
        &mut self,
        parent: u128,
        id: u128,
        row: Option<&[u8]>,
    ) -> Result<(), ViewError> {
        let mut directory = self.directory(parent)?;
        self.table(&mut directory).set(id, row)?;

        let record = (directory.length > 0).then(|| directory.encode(Vec::new()));
        self.write_record(directory_id(parent), record)
    }
}

/// Returns the record ID of the directory of a parent's children. The parent's own record already
/// has the parent's ID, so the directory uses the bitwise complement of that ID.
const fn directory_id(parent: u128) -> u128 {
    !parent
}

fn child_id(parent: u128, name: &[u8]) -> u128 {
    hash(&[&parent.to_be_bytes()[..], name].concat())
}
