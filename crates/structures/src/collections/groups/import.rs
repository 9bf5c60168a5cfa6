//! Creates or updates the consumer groups of a stream from exported records, for imports and
//! `COPY`.

use kvstore_types::{GroupRecord, escape};

use super::{ConsumerGroup, StreamGroups};
use crate::{
    ServiceError, ViewError,
    formats::{
        element::{DEFAULT_SEQUENCE, parse_stream_id},
        head::StreamCounters,
    },
};

impl StreamGroups<'_> {
    /// Creates or updates what the records describe.
    pub fn import(&mut self, records: &[GroupRecord]) -> Result<(), ViewError> {
        records.iter().try_for_each(|record| self.import_record(record))
    }

    fn import_record(&mut self, record: &GroupRecord) -> Result<(), ViewError> {
        match record {
            GroupRecord::Stream { entries_added, max_deleted_entry_id } => {
                let entries_added = self.storage.stream_length().max(*entries_added);
                let max_deleted_id = parse_id(max_deleted_entry_id)?;
                self.storage.store_counters(StreamCounters { entries_added, max_deleted_id })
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

fn parse_id(id: &str) -> Result<u128, ViewError> {
    parse_stream_id(id.as_bytes(), DEFAULT_SEQUENCE).ok_or_else(|| invalid("has an invalid ID"))
}

fn invalid(problem: &str) -> ViewError {
    ServiceError::InvalidCollection { reason: format!("a record in groups {problem}"), item: None }
        .into()
}
