//! Reads a stream from an RDB file. Each revision of the stream format adds data: counters (2),
//! consumer activity (3), idempotent producers (4) and released entries (5). Producers are skipped.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use kvstore_types::{GroupRecord, escape};

use super::{
    super::elements::format_id,
    super::visitor::{CollectionTrailer, RedisElement, RedisVisitor, StreamEntryId},
    packed::{PackedFormat, PackedString},
    reader::{RdbReader, corrupt},
};
use crate::limits::IMPORT_LINE_BYTES_MAX;

const FLAG_DELETED: i64 = 1;
const FLAG_SHARED_FIELDS: i64 = 2;
const ID_BYTES: u64 = 16;

pub(super) fn read_stream(
    reader: &mut RdbReader<'_>,
    revision: u8,
    visitor: &mut dyn RedisVisitor,
) -> Result<CollectionTrailer> {
    let mut previous = None;
    reader.repeat(|reader| read_node(reader, &mut previous, visitor))?;
    let _length = reader.number()?;
    let last_id = Some((reader.number()?, reader.number()?));
    let mut counters = None;
    if revision >= 2 {
        // The first ID.
        reader.skip_numbers(2)?;
        let max_deleted_entry_id = format_id((reader.number()?, reader.number()?));
        counters =
            Some(GroupRecord::Stream { entries_added: reader.number()?, max_deleted_entry_id });
    }
    reader.repeat(|reader| {
        counters.take().map_or(Ok(()), |counters| visitor.group_record(counters))?;
        read_group(reader, revision, visitor)
    })?;
    if revision >= 4 {
        skip_producers(reader)?;
    }
    Ok(CollectionTrailer { last_id, has_field_ttls: false })
}

/// Reads a base ID and a listpack of entries whose IDs are relative to the base ID.
fn read_node(
    reader: &mut RdbReader<'_>,
    previous: &mut Option<StreamEntryId>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let offset = reader.offset();
    let base = reader.string()?.try_into().map(u128::from_be_bytes);
    let base = base.map_err(|_| corrupt(offset, "a stream ID is invalid"))?;
    let string = PackedString::read(reader, PackedFormat::Listpack)?;
    let mut node = string.entries()?;
    let (_live, _deleted, shared_count) = (node.integer()?, node.integer()?, node.integer()?);
    let shared_fields = node.clone();
    // A zero follows the field names that the entries can share.
    (0..=shared_count).try_for_each(|_| node.bytes().map(drop))?;
    while !node.is_empty() {
        let flags = node.integer()?;
        let id = (
            ((base >> 64) as u64).wrapping_add_signed(node.integer()?),
            (base as u64).wrapping_add_signed(node.integer()?),
        );
        let mut names = (flags & FLAG_SHARED_FIELDS != 0).then(|| shared_fields.clone());
        let count = if names.is_some() { shared_count } else { node.integer()? };
        let (mut pairs, mut size) = (Vec::new(), 0);
        for _ in 0..count {
            let pair = [names.as_mut().unwrap_or(&mut node).bytes()?, node.bytes()?];
            if flags & FLAG_DELETED == 0 {
                // Even an empty string counts toward the size limit, because it occupies far more
                // bytes in memory than in the listpack.
                size += pair.iter().map(|part| part.len().max(size_of_val(&pair))).sum::<usize>();
                ensure!(
                    size <= IMPORT_LINE_BYTES_MAX,
                    "the RDB file has a stream entry with too many fields after byte {offset}. \
                     Remove that entry in Redis, and save the file again"
                );
                pairs.extend(pair.map(Vec::from));
            }
        }
        let _parts = node.integer()?;
        if flags & FLAG_DELETED == 0 {
            ensure!(
                previous.replace(id) < Some(id),
                corrupt(offset, "stream IDs are out of order")
            );
            visitor.element(RedisElement::Entry(id, pairs))?;
        }
    }
    Ok(())
}

fn read_group(
    reader: &mut RdbReader<'_>,
    revision: u8,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let id = |reader: &mut RdbReader<'_>| {
        anyhow::Ok((u64::from_be_bytes(reader.array()?), u64::from_be_bytes(reader.array()?)))
    };
    let time = |reader: &mut RdbReader<'_>| reader.array().map(u64::from_le_bytes);
    // Redis stores -1 for an unknown value.
    let known = |number| Some(number).filter(|number| *number != u64::MAX);
    let group = escape::to_text(&reader.string()?).into_owned();
    let last_delivered_id = format_id((reader.number()?, reader.number()?));
    let entries_read = if revision >= 2 { known(reader.number()?) } else { None };
    visitor.group_record(GroupRecord::Group {
        name: group.clone(),
        last_delivered_id,
        entries_read,
    })?;
    // The file names the owners only after all pending entries. An entry that was released has no
    // owner, so it goes to a consumer with an empty name, from which it can be claimed.
    let (mut pending, mut consumers) = (BTreeMap::new(), Vec::new());
    reader.repeat(|reader| {
        pending.insert(id(reader)?, (usize::MAX, time(reader)?, reader.number()?));
        Ok(())
    })?;
    reader.repeat(|reader| {
        let (name, seen_time) = (escape::to_text(&reader.string()?).into_owned(), time(reader)?);
        let active_time = known(if revision >= 3 { time(reader)? } else { seen_time });
        reader.repeat(|reader| {
            pending.entry(id(reader)?).and_modify(|(owner, ..)| *owner = consumers.len());
            Ok(())
        })?;
        consumers.push(name.clone());
        visitor.group_record(GroupRecord::Consumer {
            group: group.clone(),
            name,
            seen_time,
            active_time,
        })
    })?;
    for (id, (owner, delivery_time, deliveries)) in pending {
        let (group, consumer, id) =
            (group.clone(), consumers.get(owner).cloned().unwrap_or_default(), format_id(id));
        visitor.group_record(GroupRecord::Pending {
            group,
            consumer,
            id,
            delivery_time,
            deliveries,
        })?;
    }
    if revision >= 5 { reader.repeat(|reader| reader.skip(ID_BYTES)) } else { Ok(()) }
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
