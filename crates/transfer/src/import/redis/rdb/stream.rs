//! Reads a stream from an RDB file. Each revision of the stream format adds data that an import
//! skips: counters (2), consumer activity (3), idempotent producers (4) and released entries (5).

use anyhow::{Result, ensure};

use super::{
    super::visitor::{CollectionTrailer, RedisElement, RedisVisitor, StreamEntryId},
    packed::{PackedFormat, PackedString},
    reader::{RdbReader, corrupt},
};
use crate::limits::IMPORT_LINE_BYTES_MAX;

const FLAG_DELETED: i64 = 1;
const FLAG_SHARED_FIELDS: i64 = 2;
const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

pub(super) fn read_stream(
    reader: &mut RdbReader<'_>,
    revision: u8,
    visitor: &mut dyn RedisVisitor,
) -> Result<CollectionTrailer> {
    let mut previous = None;
    reader.repeat(|reader| read_node(reader, &mut previous, visitor))?;
    let _length = reader.number()?;
    let last_id = Some((reader.number()?, reader.number()?));
    if revision >= 2 {
        // The first ID, the highest deleted ID and the number of entries ever added.
        reader.skip_numbers(5)?;
    }
    let groups = reader.number()?;
    (0..groups).try_for_each(|_| skip_group(reader, revision))?;
    if revision >= 4 {
        skip_producers(reader)?;
    }
    Ok(CollectionTrailer { last_id, has_consumer_groups: groups > 0, has_field_ttls: false })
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

fn skip_group(reader: &mut RdbReader<'_>, revision: u8) -> Result<()> {
    let skip_ids = |reader: &mut RdbReader<'_>| reader.repeat(|reader| reader.skip(ID_BYTES));
    // The name, the last delivered ID and the number of entries read.
    reader.skip_string()?;
    reader.skip_numbers(if revision >= 2 { 3 } else { 2 })?;
    // The pending entries, each with its delivery time and delivery count.
    reader.repeat(|reader| {
        reader.skip(ID_BYTES + TIME_BYTES)?;
        reader.skip_numbers(1)
    })?;
    // The consumers, each with its name, its activity times and its pending entries.
    reader.repeat(|reader| {
        reader.skip_string()?;
        reader.skip(if revision >= 3 { 2 * TIME_BYTES } else { TIME_BYTES })?;
        skip_ids(reader)
    })?;
    if revision >= 5 { skip_ids(reader) } else { Ok(()) }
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
