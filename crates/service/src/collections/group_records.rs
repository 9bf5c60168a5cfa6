//! Converts the consumer groups of a stream to records, for exports and `COPY`.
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
    element::format_stream_id, group_directories::STREAM, group_tables::StreamGroups,
    groups::ConsumerGroup, head::StreamCounters,
};
use crate::{ViewError, limits::GROUP_RECORDS_MAX};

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

    /// Returns the cursor that follows a consumer or a pending entry.
    const fn after(self, id: u128) -> Option<Self> {
        match id.checked_add(1) {
            Some(from) => Some(Self { from, ..self }),
            None => self.next_stage(),
        }
    }

    /// Returns the cursor that follows all consumers or all pending entries of the group.
    const fn next_stage(self) -> Option<Self> {
        if self.stage == CONSUMERS {
            return Some(Self::start_of(self.group, PENDING));
        }
        match self.group.checked_add(1) {
            Some(next_group) => Some(Self::start_of(next_group, GROUP)),
            None => None,
        }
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
        let last_id = if cursor.stage == CONSUMERS {
            self.export_consumers(&group, cursor.from, wanted, records)?
        } else {
            self.export_pending(&mut group, cursor.from, wanted, records)?
        };
        match last_id {
            Some(last_id) => Ok(cursor.after(last_id)),
            None => Ok(cursor.next_stage()),
        }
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
        let entries = self.pending((group, None), from, wanted)?;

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
}

fn to_text(name: &[u8]) -> String {
    escape::to_text(name).into_owned()
}
