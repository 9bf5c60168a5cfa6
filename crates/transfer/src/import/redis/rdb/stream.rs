//! Reads a stream from an RDB file. A stream consists of the nodes with its entries, its length,
//! its last ID, its counters, its consumer groups and its idempotent producers, in that order.

use anyhow::Result;
use kvstore_types::GroupRecord;

use super::{
    super::{
        elements::format_id,
        visitor::{CollectionTrailer, RedisVisitor},
    },
    reader::RdbReader,
    stream_format::{REVISION_COUNTERS, REVISION_PRODUCERS, read_id},
    stream_group::read_group,
    stream_node::read_node,
};

pub(super) fn read_stream(
    reader: &mut RdbReader<'_>,
    revision: u8,
    visitor: &mut dyn RedisVisitor,
) -> Result<CollectionTrailer> {
    let mut previous_id = None;
    reader.repeat(|reader| read_node(reader, &mut previous_id, visitor))?;

    let _length = reader.number()?;
    let last_id = read_id(reader)?;
    let mut counters =
        if revision >= REVISION_COUNTERS { Some(read_counters(reader)?) } else { None };

    // The visitor receives the counters before the first group, and only if there is a group.
    reader.repeat(|reader| {
        if let Some(counters) = counters.take() {
            visitor.group_record(counters)?;
        }
        read_group(reader, revision, visitor)
    })?;

    if revision >= REVISION_PRODUCERS {
        skip_producers(reader)?;
    }
    Ok(CollectionTrailer { last_id: Some(last_id) })
}

fn read_counters(reader: &mut RdbReader<'_>) -> Result<GroupRecord> {
    let _first_id = read_id(reader)?;
    let max_deleted_entry_id = format_id(read_id(reader)?);
    let entries_added = reader.number()?;
    Ok(GroupRecord::Stream { entries_added, max_deleted_entry_id })
}

/// Skips two settings, the recent message IDs of each producer, and two counters.
fn skip_producers(reader: &mut RdbReader<'_>) -> Result<()> {
    reader.skip_numbers(2)?;
    reader.repeat(|reader| {
        reader.skip_string()?;
        reader.repeat(|reader| {
            reader.skip_string()?;
            reader.skip_numbers(2)
        })
    })?;
    reader.skip_numbers(2)
}
