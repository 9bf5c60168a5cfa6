//! Converts the consumer groups of a stream to records and back, for exports, imports and `COPY`.
//!
//! An export starts with one record of the stream's counters. Each group then passes through three
//! *stages*: the group's own record, its consumers, and its pending entries.
//!
//! A group's position is read before its pending entries, which are read in the order of their IDs.
//! An export of a busy stream can therefore cause a redelivery, but it cannot skip an entry.
//!
//! A cursor has the form `g<group>.<stage>.<from>` in hexadecimal. For example, `g5f.2.a1`
//! continues with the consumers of the group `5f`, starting at the consumer ID `a1`.

use std::fmt;

use kvstore_types::{GroupRecord, escape};

use super::{
    element::{format_stream_id, parse_stream_id},
    group_tables::StreamGroups,
    groups::{ConsumerGroup, STREAM},
    head::StreamCounters,
};
use crate::{ServiceError, ViewError, limits::GROUP_RECORDS_MAX};

// The stages of an export. Their numbers appear in cursors.
const COUNTERS: u128 = 0;
const GROUP: u128 = 1;
const CONSUMERS: u128 = 2;
const PENDING: u128 = 3;

/// The position of the next record.
#[derive(Clone, Copy)]
pub(super) struct GroupCursor {
    /// The record ID of the group, which is a hash of its name.
    group: u128,
    stage: u128,
    /// The lowest ID of a consumer or pending entry that the stage has yet to export.
    from: u128,
}

impl GroupCursor {
    pub(super) const START: Self = Self { group: 0, stage: COUNTERS, from: 0 };

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (group, rest) = text.strip_prefix('g')?.split_once('.')?;
        let (stage, from) = rest.split_once('.')?;
        Some(Self {
            group: u128::from_str_radix(group, 16).ok()?,
            stage: u128::from_str_radix(stage, 16).ok()?,
            from: u128::from_str_radix(from, 16).ok()?,
        })
    }

    const fn start_of(group: u128, stage: u128) -> Self {
        Self { group, stage, from: 0 }
    }

    /// Returns the cursor that follows the ID `last` within the same stage, if there is one.
    fn after(self, last: Option<u128>) -> Option<Self> {
        Some(Self { from: last?.checked_add(1)?, ..self })
    }
}

impl fmt::Display for GroupCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{:x}.{:x}.{:x}", self.group, self.stage, self.from)
    }
}

impl StreamGroups<'_> {
    /// Returns a page of records, and the cursor of the next page.
    pub(super) fn export(
        &mut self,
        start: GroupCursor,
        limit: usize,
    ) -> Result<(Vec<GroupRecord>, Option<GroupCursor>), ViewError> {
        let limit = limit.clamp(1, GROUP_RECORDS_MAX);
        let mut records = Vec::new();
        let mut cursor = Some(start);

        while let Some(position) = cursor
            && records.len() < limit
        {
            let wanted = (limit - records.len()) as u64;
            cursor = self.export_stage(position, wanted, &mut records)?;
        }
        Ok((records, cursor))
    }

    /// Creates or updates what the records describe.
    pub(super) fn import(&mut self, records: &[GroupRecord]) -> Result<(), ViewError> {
        records.iter().try_for_each(|record| self.import_record(record))
    }

    /// Appends up to `wanted` records of one stage, and returns the cursor that follows them.
    fn export_stage(
        &mut self,
        cursor: GroupCursor,
        wanted: u64,
        records: &mut Vec<GroupRecord>,
    ) -> Result<Option<GroupCursor>, ViewError> {
        if cursor.stage == COUNTERS {
            let StreamCounters { entries_added, max_deleted_id } = self.stream.counters();
            let max_deleted_entry_id = format_stream_id(max_deleted_id);
            records.push(GroupRecord::Stream { entries_added, max_deleted_entry_id });
            return Ok(Some(GroupCursor::start_of(0, GROUP)));
        }

        // Find the cursor's group, or the next group if the cursor's group does not exist.
        // `children(parent, from, count)` lists IDs in order, and `STREAM` is the parent of groups.
        let Some(id) = self.children(STREAM, cursor.group, 1)?.pop() else { return Ok(None) };
        let mut group = self.read_group(id)?.ok_or_else(|| self.inconsistency())?;

        let starts_group = id != cursor.group || cursor.stage == GROUP;
        if starts_group {
            records.push(GroupRecord::Group {
                name: to_text(&group.name),
                last_delivered_id: format_stream_id(group.last_delivered_id),
                entries_read: group.entries_read,
            });
            return Ok(Some(GroupCursor::start_of(id, CONSUMERS)));
        }

        // Each of the remaining stages continues until a call finds no more records.
        if cursor.stage == CONSUMERS {
            let last = self.export_consumers(&group, cursor.from, wanted, records)?;
            return Ok(cursor.after(last).or(Some(GroupCursor::start_of(id, PENDING))));
        }

        let last = self.export_pending(&mut group, cursor.from, wanted, records)?;
        let next_group = id.checked_add(1).map(|next| GroupCursor::start_of(next, GROUP));
        Ok(cursor.after(last).or(next_group))
    }

    /// Appends a group's consumers from an ID on, and returns the ID of the last one.
    fn export_consumers(
        &mut self,
        group: &ConsumerGroup,
        from: u128,
        wanted: u64,
        records: &mut Vec<GroupRecord>,
    ) -> Result<Option<u128>, ViewError> {
        let group_name = to_text(&group.name);
        let ids = self.children(group.id, from, wanted)?;

        for id in &ids {
            let consumer = self.read_consumer(*id)?.ok_or_else(|| self.inconsistency())?;
            records.push(GroupRecord::Consumer {
                group: group_name.clone(),
                name: to_text(&consumer.name),
                seen_time: consumer.seen_time,
                active_time: consumer.active_time,
            });
        }
        Ok(ids.last().copied())
    }

    /// Appends a group's pending entries from an ID on, and returns the ID of the last one.
    fn export_pending(
        &mut self,
        group: &mut ConsumerGroup,
        from: u128,
        wanted: u64,
        records: &mut Vec<GroupRecord>,
    ) -> Result<Option<u128>, ViewError> {
        let group_name = to_text(&group.name);
        let only_consumer = None;
        let entries = self.pending((group, only_consumer), from, wanted)?;

        for entry in &entries {
            records.push(GroupRecord::Pending {
                group: group_name.clone(),
                consumer: to_text(&self.owner(entry)?.name),
                id: format_stream_id(entry.id),
                delivery_time: entry.delivery_time,
                deliveries: entry.deliveries,
            });
        }
        Ok(entries.last().map(|entry| entry.id))
    }

    fn import_record(&mut self, record: &GroupRecord) -> Result<(), ViewError> {
        match record {
            GroupRecord::Stream { entries_added, max_deleted_entry_id } => {
                let entries_added = self.stream.len().max(*entries_added);
                let max_deleted_id = parse_id(max_deleted_entry_id)?;
                self.head()?.counters = StreamCounters { entries_added, max_deleted_id };
                Ok(())
            }
            GroupRecord::Group { name, last_delivered_id, entries_read } => {
                let mut group = self.group_or_new(&escape::to_bytes(name))?;
                group.last_delivered_id = parse_id(last_delivered_id)?;
                group.entries_read = *entries_read;
                self.save_group(&group)
            }
            GroupRecord::Consumer { group, name, seen_time, active_time } => {
                let group = self.imported_group(group)?;
                let mut consumer = self.consumer_or_new(&group, &escape::to_bytes(name))?;
                consumer.seen_time = *seen_time;
                consumer.active_time = *active_time;
                self.save_consumer(&consumer)
            }
            GroupRecord::Pending { group, consumer, id, delivery_time, deliveries } => {
                let mut group = self.imported_group(group)?;
                let mut consumer = self.consumer_or_new(&group, &escape::to_bytes(consumer))?;

                consumer.seen_time = consumer.seen_time.max(*delivery_time);
                let delivery = (*delivery_time, *deliveries);
                self.assign((&mut group, &mut consumer), parse_id(id)?, delivery)?;

                self.save_consumer(&consumer)?;
                self.save_group(&group)
            }
            _ => Err(invalid("has an unknown type")),
        }
    }

    fn imported_group(&mut self, name: &str) -> Result<ConsumerGroup, ViewError> {
        self.group(&escape::to_bytes(name))?
            .ok_or_else(|| invalid("names a group that does not exist"))
    }
}

fn to_text(name: &[u8]) -> String {
    escape::to_text(name).into_owned()
}

fn parse_id(id: &str) -> Result<u128, ViewError> {
    let default_sequence = 0;
    parse_stream_id(id.as_bytes(), default_sequence).ok_or_else(|| invalid("has an invalid ID"))
}

fn invalid(problem: &str) -> ViewError {
    ServiceError::InvalidCollection { reason: format!("a record in groups {problem}"), item: None }
        .into()
}
