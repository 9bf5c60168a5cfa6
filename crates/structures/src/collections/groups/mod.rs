//! The consumer groups of a stream and their consumers. Every change also rewrites the stream's
//! head, so the head's revision guards all of them.
//!
//! A *record* is a part with a 128-bit ID, which holds a group, a consumer or a
//! [`directory`] of them. Each record ends with a [sorted table](sorted_table). Optional
//! numbers are stored plus one, so 0 means none.
//!
//! ```text
//! group       name, last delivered ID, entries read, table of pending entries
//! consumer    name, seen time, active time, table of the IDs of its pending entries
//! ```
//!
//! `StreamGroups` has the operations. It reads and writes through `storage.rs`, which is the only
//! file that changes the groups' share of the head.

#![allow(clippy::missing_errors_doc, reason = "every method fails as `ViewError` describes")]

mod directory;
mod export;
pub(crate) mod export_cursor;
mod import;
pub(crate) mod pending_entries;
pub(crate) mod size;
mod sorted_table;
pub(super) mod storage;

use bytes::Bytes;
use kvstore_types::encoding::{Reader as _, Writer as _};

use self::{
    directory::Directory,
    sorted_table::SortedTable,
    storage::{GroupStorage, GroupsState},
};
use super::ranked_elements::RankedElements;
use crate::{TransactionView, ViewError, limits::GROUP_RECORDS_MAX};

/// The consumer groups of a stream. After a change, the stream must be saved.
pub struct StreamGroups<'a> {
    storage: GroupStorage<'a>,
}

#[derive(Debug, Default)]
pub struct ConsumerGroup {
    pub name: Bytes,
    pub last_delivered_id: u128,
    pub entries_read: Option<u64>,
    id: u128,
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

impl ConsumerGroup {
    #[must_use]
    pub const fn pending_count(&self) -> u64 {
        self.pending.len()
    }

    const fn consumers(&self) -> Directory {
        Directory::of_consumers(self.id)
    }
}

impl Consumer {
    #[must_use]
    pub const fn pending_count(&self) -> u64 {
        self.pending.len()
    }
}

/// A method that changes a group or a consumer that was passed to it leaves saving it to the caller.
impl<'a> StreamGroups<'a> {
    pub(super) const fn new(
        view: &'a mut TransactionView,
        stream: &'a RankedElements,
        state: &'a mut GroupsState,
    ) -> Self {
        Self { storage: GroupStorage::new(view, stream, state) }
    }

    pub fn group(&mut self, name: &[u8]) -> Result<Option<ConsumerGroup>, ViewError> {
        self.read_group(Directory::GROUPS.child_id(name))
    }

    pub fn consumer(
        &mut self,
        group: &ConsumerGroup,
        name: &[u8],
    ) -> Result<Option<Consumer>, ViewError> {
        self.read_consumer(group.consumers().child_id(name))
    }

    /// Returns the sorted names of a group's consumers, or those of the groups if `group` is
    /// `None`.
    pub fn names(&mut self, group: Option<&ConsumerGroup>) -> Result<Vec<Bytes>, ViewError> {
        let directory = group.map_or(Directory::GROUPS, ConsumerGroup::consumers);
        let mut names = Vec::new();
        // These reservations limit the list while it grows.
        let mut reservations = Vec::new();

        for id in directory.all_ids(&mut self.storage)? {
            // The records of both groups and consumers start with the name.
            let name = self.storage.read_record(id, |record| {
                (&mut &record[..]).take_bytes().map(Bytes::copy_from_slice)
            })?;
            let name = name.ok_or_else(|| self.storage.inconsistency())?;
            reservations.push(self.storage.reserve(name.len() + size_of::<Consumer>())?);
            names.push(name);
        }

        names.sort_unstable();
        Ok(names)
    }

    pub fn consumer_count(&mut self, group: &ConsumerGroup) -> Result<u64, ViewError> {
        group.consumers().len(&mut self.storage)
    }

    /// Returns a group, which must be saved if it is new.
    pub fn group_or_new(&mut self, name: &[u8]) -> Result<ConsumerGroup, ViewError> {
        if let Some(group) = self.group(name)? {
            return Ok(group);
        }

        let count = self.storage.group_count().checked_add(1);
        let count = count.ok_or_else(|| self.storage.inconsistency())?;
        self.storage.set_group_count(count)?;

        let id = Directory::GROUPS.add(&mut self.storage, name)?;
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

        let id = group.consumers().add(&mut self.storage, name)?;
        Ok(Consumer { name: Bytes::copy_from_slice(name), id, ..Consumer::default() })
    }

    pub fn save_group(&mut self, group: &ConsumerGroup) -> Result<(), ViewError> {
        let mut record = Vec::with_capacity(64);
        record.put_bytes(&group.name);
        record.extend(group.last_delivered_id.to_be_bytes());
        record.put_varint(group.entries_read.map_or(0, |count| count.saturating_add(1)));
        self.storage.write_record(group.id, group.pending.encode(record))
    }

    pub fn save_consumer(&mut self, consumer: &Consumer) -> Result<(), ViewError> {
        let mut record = Vec::with_capacity(96);
        record.put_bytes(&consumer.name);
        record.put_varint(consumer.seen_time);
        record.put_varint(consumer.active_time.map_or(0, |time| time.saturating_add(1)));
        self.storage.write_record(consumer.id, consumer.pending.encode(record))
    }

    pub fn delete_group(&mut self, mut group: ConsumerGroup) -> Result<(), ViewError> {
        for id in group.consumers().all_ids(&mut self.storage)? {
            let mut consumer =
                self.read_consumer(id)?.ok_or_else(|| self.storage.inconsistency())?;
            consumer.pending.open(&mut self.storage).clear()?;
            group.consumers().remove(&mut self.storage, id)?;
        }
        group.pending.open(&mut self.storage).clear()?;

        let count = self.storage.group_count().checked_sub(1);
        let count = count.ok_or_else(|| self.storage.inconsistency())?;
        self.storage.set_group_count(count)?;
        Directory::GROUPS.remove(&mut self.storage, group.id)
    }

    pub fn delete_consumer(
        &mut self,
        group: &mut ConsumerGroup,
        mut consumer: Consumer,
    ) -> Result<(), ViewError> {
        for start in (0..consumer.pending.len()).step_by(GROUP_RECORDS_MAX) {
            let ranks = start..start + GROUP_RECORDS_MAX as u64;
            for (id, _) in consumer.pending.open(&mut self.storage).rows(ranks)? {
                group.pending.open(&mut self.storage).remove(id)?;
            }
        }

        consumer.pending.open(&mut self.storage).clear()?;
        group.consumers().remove(&mut self.storage, consumer.id)
    }

    fn read_group(&mut self, id: u128) -> Result<Option<ConsumerGroup>, ViewError> {
        self.storage.read_record(id, |record| {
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

    fn read_consumer(&mut self, id: u128) -> Result<Option<Consumer>, ViewError> {
        self.storage.read_record(id, |record| {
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
}
