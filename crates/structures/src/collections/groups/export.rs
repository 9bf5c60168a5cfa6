//! Converts the consumer groups of a stream to `GroupRecord`s, for exports and `COPY`.
//! `export_cursor.rs` describes the stages of an export.
//!
//! A group's position is read before its pending entries, which are read in the order of their IDs.
//! An export of a busy stream can therefore cause a redelivery, but it cannot skip an entry.

use kvstore_types::{GroupRecord, escape};

use super::{
    ConsumerGroup, StreamGroups,
    directory::Directory,
    export_cursor::{CONSUMERS, COUNTERS, GROUP, GroupCursor},
};
use crate::{
    ViewError,
    formats::{element::format_stream_id, head::StreamCounters},
    limits::GROUP_RECORDS_MAX,
};

impl StreamGroups<'_> {
    /// Returns a page of records, and the cursor of the next page.
    pub fn export(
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
            let StreamCounters { entries_added, max_deleted_id } = self.storage.counters();
            let max_deleted_entry_id = format_stream_id(max_deleted_id);
            records.push(GroupRecord::Stream { entries_added, max_deleted_entry_id });
            return Ok(Some(GroupCursor::start_of(0, GROUP)));
        }

        // Find the cursor's group, or the next group if the cursor's group does not exist.
        let Some(id) = Directory::GROUPS.ids(&mut self.storage, cursor.group, 1)?.pop() else {
            return Ok(None);
        };
        let mut group = self.read_group(id)?.ok_or_else(|| self.storage.inconsistency())?;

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
        let ids = group.consumers().ids(&mut self.storage, from, wanted)?;

        for id in &ids {
            let consumer = self.read_consumer(*id)?.ok_or_else(|| self.storage.inconsistency())?;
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
