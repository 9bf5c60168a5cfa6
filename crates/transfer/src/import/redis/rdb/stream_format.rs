//! The revisions of the RDB stream format, and its two encodings of an entry ID.

use anyhow::Result;

use super::{super::visitor::StreamEntryId, reader::RdbReader};

// The first revision of the stream format that has each kind of data.
pub(super) const REVISION_COUNTERS: u8 = 2;
pub(super) const REVISION_CONSUMER_ACTIVITY: u8 = 3;
pub(super) const REVISION_PRODUCERS: u8 = 4;
pub(super) const REVISION_RELEASED_ENTRIES: u8 = 5;

pub(super) const ID_BYTES: u64 = 16;

/// Reads an ID that is stored as two variable-length numbers.
pub(super) fn read_id(reader: &mut RdbReader<'_>) -> Result<StreamEntryId> {
    let millis = reader.number()?;
    let sequence = reader.number()?;
    Ok((millis, sequence))
}

/// Decodes an ID that is stored as two big-endian 64-bit integers.
pub(super) fn decode_raw_id(bytes: [u8; ID_BYTES as usize]) -> StreamEntryId {
    let id = u128::from_be_bytes(bytes);
    ((id >> u64::BITS) as u64, id as u64)
}
