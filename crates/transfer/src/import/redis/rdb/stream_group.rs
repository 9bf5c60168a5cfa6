//! Reads one consumer group of a stream from an RDB file.

use std::{collections::BTreeMap, rc::Rc};

use anyhow::Result;
use kvstore_types::{GroupRecord, escape};

use super::{
    super::{
        elements::format_id,
        visitor::{RedisVisitor, StreamEntryId},
    },
    reader::RdbReader,
    stream_format::{
        ID_BYTES, REVISION_CONSUMER_ACTIVITY, REVISION_COUNTERS, REVISION_RELEASED_ENTRIES,
        decode_raw_id, read_id,
    },
};

/// An entry that was delivered to a consumer group and has not been acknowledged.
struct PendingEntry {
    /// The name of the consumer. It stays `None` for a *released* entry, which no consumer owns.
    owner: Option<Rc<str>>,
    delivery_time: u64,
    deliveries: u64,
}

type PendingEntries = BTreeMap<StreamEntryId, PendingEntry>;

/// `revision` is the version of the file's stream format.
pub(super) fn read_group(
    reader: &mut RdbReader<'_>,
    revision: u8,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let group = read_name(reader)?;
    let last_delivered_id = format_id(read_id(reader)?);
    let entries_read =
        if revision >= REVISION_COUNTERS { unless_unknown(reader.number()?) } else { None };
    visitor.group_record(GroupRecord::Group {
        name: group.clone(),
        last_delivered_id,
        entries_read,
    })?;

    // The file names the owners only after all pending entries.
    let mut pending = read_pending_entries(reader)?;
    reader.repeat(|reader| {
        let consumer = read_consumer(reader, revision, &group, &mut pending)?;
        visitor.group_record(consumer)
    })?;

    for (id, PendingEntry { owner, delivery_time, deliveries }) in pending {
        // An entry that was released has no owner, so it goes to a consumer with an empty name,
        // from which it can be claimed.
        let consumer = owner.as_deref().unwrap_or_default().to_owned();
        visitor.group_record(GroupRecord::Pending {
            group: group.clone(),
            consumer,
            id: format_id(id),
            delivery_time,
            deliveries,
        })?;
    }

    if revision >= REVISION_RELEASED_ENTRIES {
        // Skip the IDs of the released entries, which `pending` has already covered.
        reader.repeat(|reader| reader.skip(ID_BYTES))?;
    }
    Ok(())
}

fn read_pending_entries(reader: &mut RdbReader<'_>) -> Result<PendingEntries> {
    let mut pending = PendingEntries::new();

    reader.repeat(|reader| {
        let id = decode_raw_id(reader.array()?);
        let delivery_time = read_time(reader)?;
        let deliveries = reader.number()?;
        pending.insert(id, PendingEntry { owner: None, delivery_time, deliveries });
        Ok(())
    })?;

    Ok(pending)
}

/// Reads a consumer, and records it as the owner of its entries in `pending`.
fn read_consumer(
    reader: &mut RdbReader<'_>,
    revision: u8,
    group: &str,
    pending: &mut PendingEntries,
) -> Result<GroupRecord> {
    let name = read_name(reader)?;
    let seen_time = read_time(reader)?;
    let active_time =
        if revision >= REVISION_CONSUMER_ACTIVITY { read_time(reader)? } else { seen_time };

    let owner = Rc::from(name.as_str());
    reader.repeat(|reader| {
        let id = decode_raw_id(reader.array()?);
        // Only the group's list has the delivery time and count. An ID that is missing from that
        // list has nothing to import, so it is ignored.
        if let Some(entry) = pending.get_mut(&id) {
            entry.owner = Some(Rc::clone(&owner));
        }
        Ok(())
    })?;

    Ok(GroupRecord::Consumer {
        group: group.to_owned(),
        name,
        seen_time,
        active_time: unless_unknown(active_time),
    })
}

fn read_name(reader: &mut RdbReader<'_>) -> Result<String> {
    let bytes = reader.string()?;
    Ok(escape::to_text(&bytes).into_owned())
}

fn read_time(reader: &mut RdbReader<'_>) -> Result<u64> {
    reader.array().map(u64::from_le_bytes)
}

/// Returns `None` for -1, which Redis stores for an unknown value.
fn unless_unknown(number: u64) -> Option<u64> {
    (number != u64::MAX).then_some(number)
}
