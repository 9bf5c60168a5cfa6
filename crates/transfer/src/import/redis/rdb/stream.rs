//! Reads a stream from an RDB file. Each revision of the stream format adds data: counters (2),
//! consumer activity (3), idempotent producers (4) and released entries (5). Producers are skipped.
//!
//! A stream consists of its nodes, its length, its last ID, its counters, its consumer groups and
//! its producers, in that order. A *node* is a base ID and a listpack, which is a packed sequence
//! of strings and integers:
//!
//! ```text
//! header  live count, deleted count, number of shared names, shared names, 0
//! entry   flags, ID relative to the base (two integers), fields, number of listpack entries
//! fields  with FLAG_SHARED_FIELDS: one value for each shared name
//!         otherwise: a count, and then a name and a value for each field
//! ```

use std::{borrow::Cow, collections::BTreeMap, rc::Rc};

use anyhow::{Result, ensure};
use kvstore_types::{GroupRecord, escape};

use super::{
    super::elements::format_id,
    super::visitor::{CollectionTrailer, RedisElement, RedisVisitor, StreamEntryId},
    packed::{PackedEntries, PackedFormat, PackedString},
    reader::{RdbReader, corrupt},
};
use crate::limits::IMPORT_LINE_BYTES_MAX;

// The first revision of the stream format that has each kind of data.
const REVISION_COUNTERS: u8 = 2;
const REVISION_CONSUMER_ACTIVITY: u8 = 3;
const REVISION_PRODUCERS: u8 = 4;
const REVISION_RELEASED_ENTRIES: u8 = 5;

const FLAG_DELETED: i64 = 1;
const FLAG_SHARED_FIELDS: i64 = 2;
const ID_BYTES: u64 = 16;
/// The least that a field's name or value counts toward the size limit of an entry. Even an empty
/// string must count, because it occupies far more bytes in memory than in the listpack.
const STRING_BYTES_MIN: usize = 2 * size_of::<Cow<'static, [u8]>>();

/// A cursor over the entries in one node of a stream.
struct StreamNode<'a> {
    /// The offset of the node in the file.
    offset: u64,
    /// The ID to which the IDs of the entries are relative.
    base_id: StreamEntryId,
    /// The field names of the entries that have [`FLAG_SHARED_FIELDS`].
    shared_names: PackedEntries<'a>,
    shared_count: i64,
    /// The part of the listpack that has not been read.
    rest: PackedEntries<'a>,
}

/// An entry that was delivered to a consumer group and has not been acknowledged.
struct PendingEntry {
    /// The name of the consumer, or `None` if the entry was released.
    owner: Option<Rc<str>>,
    delivery_time: u64,
    deliveries: u64,
}

type PendingEntries = BTreeMap<StreamEntryId, PendingEntry>;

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

/// Reads a base ID and a listpack of entries whose IDs are relative to the base ID.
fn read_node(
    reader: &mut RdbReader<'_>,
    previous_id: &mut Option<StreamEntryId>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let offset = reader.offset();
    let base_id =
        reader.string()?.try_into().map_err(|_| corrupt(offset, "a stream ID is invalid"))?;
    let listpack = PackedString::read(reader, PackedFormat::Listpack)?;
    let mut node = StreamNode::open(&listpack, decode_raw_id(base_id), offset)?;

    while !node.rest.is_empty() {
        let flags = node.rest.integer()?;
        let id = node.read_entry_id()?;
        let fields = node.read_fields(flags)?;
        let _listpack_entry_count = node.rest.integer()?;

        let is_deleted = flags & FLAG_DELETED != 0;
        if is_deleted {
            continue;
        }

        let is_ascending = previous_id.is_none_or(|previous| previous < id);
        ensure!(is_ascending, corrupt(offset, "stream IDs are out of order"));
        *previous_id = Some(id);

        visitor.element(RedisElement::Entry(id, fields))?;
    }
    Ok(())
}

impl<'a> StreamNode<'a> {
    /// Reads the header of a node, and stops at its first entry.
    fn open(listpack: &'a PackedString, base_id: StreamEntryId, offset: u64) -> Result<Self> {
        let mut rest = listpack.entries()?;
        let _live_count = rest.integer()?;
        let _deleted_count = rest.integer()?;
        let shared_count = rest.integer()?;

        // Skip the field names that the entries can share, and the zero that terminates them.
        let shared_names = rest.clone();
        for _ in 0..shared_count {
            rest.bytes()?;
        }
        // Only a corrupt file has a negative count.
        if shared_count >= 0 {
            let _terminator = rest.bytes()?;
        }

        Ok(Self { offset, base_id, shared_names, shared_count, rest })
    }

    fn read_entry_id(&mut self) -> Result<StreamEntryId> {
        let (base_millis, base_sequence) = self.base_id;
        let millis = base_millis.wrapping_add_signed(self.rest.integer()?);
        let sequence = base_sequence.wrapping_add_signed(self.rest.integer()?);
        Ok((millis, sequence))
    }

    /// Reads the alternating names and values of an entry. Those of a deleted entry are discarded.
    fn read_fields(&mut self, flags: i64) -> Result<Vec<Vec<u8>>> {
        let has_shared_names = flags & FLAG_SHARED_FIELDS != 0;
        let count = if has_shared_names { self.shared_count } else { self.rest.integer()? };
        let mut shared_names = self.shared_names.clone();

        let mut fields = Vec::new();
        let mut size = 0;
        for _ in 0..count {
            let name = if has_shared_names { shared_names.bytes()? } else { self.rest.bytes()? };
            let value = self.rest.bytes()?;
            if flags & FLAG_DELETED != 0 {
                continue;
            }

            size += name.len().max(STRING_BYTES_MIN) + value.len().max(STRING_BYTES_MIN);
            ensure!(
                size <= IMPORT_LINE_BYTES_MAX,
                "the RDB file has a stream entry with too many fields after byte {}. \
                 Remove that entry in Redis, and save the file again",
                self.offset
            );

            fields.extend([name.into_owned(), value.into_owned()]);
        }
        Ok(fields)
    }
}

fn read_counters(reader: &mut RdbReader<'_>) -> Result<GroupRecord> {
    let _first_id = read_id(reader)?;
    let max_deleted_entry_id = format_id(read_id(reader)?);
    let entries_added = reader.number()?;
    Ok(GroupRecord::Stream { entries_added, max_deleted_entry_id })
}

fn read_group(
    reader: &mut RdbReader<'_>,
    revision: u8,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let group = read_name(reader)?;
    let last_delivered_id = format_id(read_id(reader)?);
    let entries_read = if revision >= REVISION_COUNTERS { known(reader.number()?) } else { None };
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
        active_time: known(active_time),
    })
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

/// Reads an ID that is stored as two variable-length numbers.
fn read_id(reader: &mut RdbReader<'_>) -> Result<StreamEntryId> {
    let millis = reader.number()?;
    let sequence = reader.number()?;
    Ok((millis, sequence))
}

/// Decodes an ID that is stored as two big-endian 64-bit integers.
fn decode_raw_id(bytes: [u8; ID_BYTES as usize]) -> StreamEntryId {
    let id = u128::from_be_bytes(bytes);
    ((id >> u64::BITS) as u64, id as u64)
}

fn read_name(reader: &mut RdbReader<'_>) -> Result<String> {
    let bytes = reader.string()?;
    Ok(escape::to_text(&bytes).into_owned())
}

fn read_time(reader: &mut RdbReader<'_>) -> Result<u64> {
    reader.array().map(u64::from_le_bytes)
}

/// Returns `None` for -1, which Redis stores for an unknown value.
fn known(number: u64) -> Option<u64> {
    (number != u64::MAX).then_some(number)
}
