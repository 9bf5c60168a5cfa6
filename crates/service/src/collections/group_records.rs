//! Converts the consumer groups of a stream to records and back, for exports, imports and `COPY`.
//!
//! A group's position is read before its pending entries, which are read in the order of their IDs.
//! An export of a busy stream can therefore cause a redelivery, but it cannot skip an entry.

use std::fmt;

use kvstore_types::{GroupRecord, escape};

use super::{
    element::{format_stream_id, parse_stream_id},
    group_tables::StreamGroups,
    groups::{ConsumerGroup, STREAM},
    head::StreamCounters,
};
use crate::{ServiceError, ViewError, limits::GROUP_RECORDS_MAX};

const COUNTERS: u128 = 0;
const GROUP: u128 = 1;
const CONSUMERS: u128 = 2;
const PENDING: u128 = 3;

/// The position of the next record.
#[derive(Clone, Copy)]
pub(super) struct GroupCursor {
    group: u128,
    stage: u128,
    from: u128,
}

impl GroupCursor {
    pub(super) const START: Self = Self { group: 0, stage: COUNTERS, from: 0 };

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.strip_prefix('g')?.splitn(3, '.');
        let mut next = || u128::from_str_radix(numbers.next()?, 16).ok();
        Some(Self { group: next()?, stage: next()?, from: next()? })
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
        let (mut records, mut cursor) = (Vec::new(), Some(start));
        while let (Some(at), wanted @ 1..) =
            (cursor, limit.clamp(1, GROUP_RECORDS_MAX) - records.len())
        {
            cursor = self.export_stage(at, wanted as u64, &mut records)?;
        }
        Ok((records, cursor))
    }

    fn export_stage(
        &mut self,
        at: GroupCursor,
        wanted: u64,
        records: &mut Vec<GroupRecord>,
    ) -> Result<Option<GroupCursor>, ViewError> {
        let text = |name: &[u8]| escape::to_text(name).into_owned();
        let start_of = |group, stage| GroupCursor { group, stage, from: 0 };
        if at.stage == COUNTERS {
            let StreamCounters { entries_added, max_deleted_id } = self.stream.counters();
            let max_deleted_entry_id = format_stream_id(max_deleted_id);
            records.push(GroupRecord::Stream { entries_added, max_deleted_entry_id });
            return Ok(Some(start_of(0, GROUP)));
        }

        let Some(id) = self.children(STREAM, at.group, 1)?.pop() else { return Ok(None) };
        let mut group = self.read_group(id)?.ok_or_else(|| self.inconsistency())?;
        let (name, mut last) = (text(&group.name), None);
        let next_stage = if id != at.group || at.stage == GROUP {
            let last_delivered_id = format_stream_id(group.last_delivered_id);
            let entries_read = group.entries_read;
            records.push(GroupRecord::Group { name, last_delivered_id, entries_read });
            Some(start_of(id, CONSUMERS))
        } else if at.stage == CONSUMERS {
            for child in self.children(id, at.from, wanted)? {
                let consumer = self.read_consumer(child)?.ok_or_else(|| self.inconsistency())?;
                records.push(GroupRecord::Consumer {
                    group: name.clone(),
                    name: text(&consumer.name),
                    seen_time: consumer.seen_time,
                    active_time: consumer.active_time,
                });
                last = Some(child);
            }
            Some(start_of(id, PENDING))
        } else {
            for entry in self.pending((&mut group, None), at.from, wanted)? {
                records.push(GroupRecord::Pending {
                    group: name.clone(),
                    consumer: text(&self.owner(&entry)?.name),
                    id: format_stream_id(entry.id),
                    delivery_time: entry.delivery_time,
                    deliveries: entry.deliveries,
                });
                last = Some(entry.id);
            }
            id.checked_add(1).map(|next| start_of(next, GROUP))
        };
        let next = last.and_then(|last| last.checked_add(1));
        Ok(next.map(|from| GroupCursor { from, ..at }).or(next_stage))
    }

    /// Creates or updates what the records describe.
    pub(super) fn import(&mut self, records: &[GroupRecord]) -> Result<(), ViewError> {
        let parse = |id: &str| {
            parse_stream_id(id.as_bytes(), 0).ok_or_else(|| invalid("has an invalid ID"))
        };
        for record in records {
            match record {
                GroupRecord::Stream { entries_added, max_deleted_entry_id } => {
                    let entries_added = self.stream.len().max(*entries_added);
                    let max_deleted_id = parse(max_deleted_entry_id)?;
                    self.head()?.counters = StreamCounters { entries_added, max_deleted_id };
                }
                GroupRecord::Group { name, last_delivered_id, entries_read } => {
                    let mut group = self.group_or_new(&escape::to_bytes(name))?;
                    (group.last_delivered_id, group.entries_read) =
                        (parse(last_delivered_id)?, *entries_read);
                    self.save_group(&group)?;
                }
                GroupRecord::Consumer { group, name, seen_time, active_time } => {
                    let group = self.imported_group(group)?;
                    let mut consumer = self.consumer_or_new(&group, &escape::to_bytes(name))?;
                    (consumer.seen_time, consumer.active_time) = (*seen_time, *active_time);
                    self.save_consumer(&consumer)?;
                }
                GroupRecord::Pending { group, consumer, id, delivery_time, deliveries } => {
                    let mut group = self.imported_group(group)?;
                    let mut consumer = self.consumer_or_new(&group, &escape::to_bytes(consumer))?;
                    consumer.seen_time = consumer.seen_time.max(*delivery_time);
                    let delivery = (*delivery_time, *deliveries);
                    self.assign((&mut group, &mut consumer), parse(id)?, delivery)?;
                    self.save_consumer(&consumer)?;
                    self.save_group(&group)?;
                }
                _ => return Err(invalid("has an unknown type")),
            }
        }
        Ok(())
    }

    fn imported_group(&mut self, name: &str) -> Result<ConsumerGroup, ViewError> {
        self.group(&escape::to_bytes(name))?
            .ok_or_else(|| invalid("names a group that does not exist"))
    }
}

fn invalid(problem: &str) -> ViewError {
    ServiceError::InvalidCollection { reason: format!("a record in groups {problem}"), item: None }
        .into()
}
