//! Reads one node of a stream from an RDB file. A node is a base ID and a listpack, which is a
//! packed sequence of strings and integers:
//!
//! ```text
//! header  live count, deleted count, number of shared names, shared names, 0
//! entry   flags, ID relative to the base (two integers), fields, number of listpack entries
//! fields  with FLAG_SHARED_FIELDS: one value for each shared name
//!         otherwise: a count, and then a name and a value for each field
//! ```

use std::borrow::Cow;

use anyhow::{Result, ensure};

use super::{
    super::visitor::{RedisElement, RedisVisitor, StreamEntryId},
    packed::{PackedEntries, PackedFormat, PackedString},
    reader::{RdbReader, corrupt},
    stream_format::decode_raw_id,
};
use crate::limits::IMPORT_LINE_BYTES_MAX;

const FLAG_DELETED: i64 = 1;
const FLAG_SHARED_FIELDS: i64 = 2;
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
    unread: PackedEntries<'a>,
}

/// Passes the entries of a node to the visitor. `previous_id` is the last ID that the stream has
/// had so far, and is updated to check the order across nodes.
pub(super) fn read_node(
    reader: &mut RdbReader<'_>,
    previous_id: &mut Option<StreamEntryId>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let offset = reader.offset();
    let base_id =
        reader.string()?.try_into().map_err(|_| corrupt(offset, "a stream ID is invalid"))?;
    let listpack = PackedString::read(reader, PackedFormat::Listpack)?;
    let mut node = StreamNode::open(&listpack, decode_raw_id(base_id), offset)?;

    while !node.unread.is_empty() {
        let flags = node.unread.integer()?;
        let id = node.read_entry_id()?;
        let fields = node.read_fields(flags)?;
        let _listpack_entry_count = node.unread.integer()?;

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
        let mut unread = listpack.entries()?;
        let _live_count = unread.integer()?;
        let _deleted_count = unread.integer()?;
        let shared_count = unread.integer()?;

        // Skip the field names that the entries can share, and the zero that terminates them.
        let shared_names = unread.clone();
        for _ in 0..shared_count {
            unread.bytes()?;
        }
        // Only a corrupt file has a negative count.
        if shared_count >= 0 {
            let _terminator = unread.bytes()?;
        }

        Ok(Self { offset, base_id, shared_names, shared_count, unread })
    }

    fn read_entry_id(&mut self) -> Result<StreamEntryId> {
        let (base_millis, base_sequence) = self.base_id;
        let millis = base_millis.wrapping_add_signed(self.unread.integer()?);
        let sequence = base_sequence.wrapping_add_signed(self.unread.integer()?);
        Ok((millis, sequence))
    }

    /// Reads the alternating names and values of an entry. Those of a deleted entry are discarded.
    fn read_fields(&mut self, flags: i64) -> Result<Vec<Vec<u8>>> {
        let has_shared_names = flags & FLAG_SHARED_FIELDS != 0;
        let count = if has_shared_names { self.shared_count } else { self.unread.integer()? };
        let mut shared_names = self.shared_names.clone();

        let mut fields = Vec::new();
        let mut size = 0;
        for _ in 0..count {
            let name =
                if has_shared_names { shared_names.bytes()? } else { self.unread.bytes()? };
            let value = self.unread.bytes()?;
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
