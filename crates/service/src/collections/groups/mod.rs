//! The consumer groups of a stream and their consumers. Every change also rewrites the value under
//! the stream's key, so that value's revision guards all of them.
//!
//! Each group and consumer is a hidden entry called a *record*. It is a child of the stream or of
//! its group, which lists it in a directory (`group_directories.rs`). Optional numbers are stored
//! plus one, so 0 means none.
//!
//! ```text
//! group       name, last delivered ID, entries read, table of pending entries
//! consumer    name, seen time, active time, table of the IDs of its pending entries
//! ```

#![allow(clippy::missing_errors_doc, reason = "every method fails as `ViewError` describes")]

pub(super) mod directory;
pub(super) mod export;
pub(super) mod export_cursor;
pub(super) mod import;
pub(super) mod pending_entries;
pub(super) mod size;
pub(super) mod sorted_table;
pub(super) mod storage;

use bytes::Bytes;
use kvstore_types::encoding::{Reader as _, Writer as _};

use self::{
    directory::{STREAM, child_id},
    sorted_table::SortedTable,
    storage::StreamGroups,
};
use crate::{ViewError, limits::GROUP_RECORDS_MAX};

#[derive(Debug, Default)]
pub struct ConsumerGroup {
    pub name: Bytes,
    pub last_delivered_id: u128,
    pub entries_read: Option<u64>,
    pub(super) id: u128,
    pub(super) pending: SortedTable,
}

/// A member of a group. Its times are Unix timestamps in milliseconds.
#[derive(Debug, Default)]
pub struct Consumer {
    pub name: Bytes,
    /// This can be in the near future, so that a consumer need not be saved each time it polls.
    pub seen_time: u64,
    pub active_time: Option<u64>,
    pub(super) id: u128,
    pub(super) pending: SortedTable,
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

    /// Returns the sorted names of a group's consumers, or those of the groups if `group` is
    /// `None`.
    pub fn names(&mut self, group: Option<&ConsumerGroup>) -> Result<Vec<Bytes>, ViewError> {
        let parent = group.map_or(STREAM, |group| group.id);
        let mut names = Vec::new();
        // These reservations limit the list while it grows.
        let mut reservations = Vec::new();

        for id in self.all_children(parent)? {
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
        self.write_record(group.id, group.pending.encode(record))
    }

    pub fn save_consumer(&mut self, consumer: &Consumer) -> Result<(), ViewError> {
        let mut record = Vec::with_capacity(96);
        record.put_bytes(&consumer.name);
        record.put_varint(consumer.seen_time);
        record.put_varint(consumer.active_time.map_or(0, |time| time.saturating_add(1)));
        self.write_record(consumer.id, consumer.pending.encode(record))
    }

    pub fn delete_group(&mut self, mut group: ConsumerGroup) -> Result<(), ViewError> {
        for id in self.all_children(group.id)? {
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
                self.table(&mut group.pending).remove(id)?;
            }
        }

        self.table(&mut consumer.pending).clear()?;
        self.remove_child(group.id, consumer.id)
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
}
