//! Rows of the table `kv`, as its statements select them: key, whether it is a tombstone, header, and more behind that.

use std::time::Duration;

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_types::{Entry, Header, Key, MediaType, Revision, Timestamp};
use tokio_postgres::{
    Row,
    types::{FromSql, WasNull},
};

use crate::json_tag;

/// Where the media type lies, in statements that read entries.
const MEDIA_TYPE: usize = 8;
/// Where the columns behind it begin.
pub(super) const AFTER_HEADER: usize = 9;

/// What is stored under a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoredRow {
    /// A tombstone's header tells the revision and the time of the deletion, and in `expires_at` when it may go.
    pub(super) header: Header,
    /// The key was deleted.
    pub(super) is_tombstone: bool,
}

impl StoredRow {
    /// The entry's header, whether it has expired or not; `None` of a tombstone.
    pub(super) fn entry(&self) -> Option<Header> {
        (!self.is_tombstone).then_some(self.header)
    }
}

/// A column, as what it must be.
pub(super) fn column<'a, T: FromSql<'a>>(row: &'a Row, index: usize) -> Result<T, StoreError> {
    row.try_get(index).map_err(|error| match std::error::Error::source(&error) {
        Some(source) if source.is::<WasNull>() => {
            StoreError::Corrupt(format!("column {index} of a row is null"))
        }
        _ => StoreError::Corrupt(format!("column {index} of a row can't be read: {error}")),
    })
}

/// A number that is never negative.
pub(super) fn number(row: &Row, index: usize) -> Result<u64, StoreError> {
    u64::try_from(column::<i64>(row, index)?)
        .map_err(|_| StoreError::Corrupt(format!("column {index} of a row is negative")))
}

pub(super) fn key(row: &Row) -> Result<Key, StoreError> {
    Key::from_stored(column::<&str>(row, 0)?.as_bytes())
        .map_err(|error| StoreError::Corrupt(format!("a stored key: {error}")))
}

pub(super) fn stored(row: &Row) -> Result<StoredRow, StoreError> {
    let header = Header {
        version: number(row, 2)?,
        revision: Revision(number(row, 3)?),
        created_at: Timestamp::from_micros(column(row, 4)?),
        updated_at: Timestamp::from_micros(column(row, 5)?),
        expires_at: column::<Option<i64>>(row, 6)?.map(Timestamp::from_micros),
        value_len: number(row, 7)?,
    };
    Ok(StoredRow { header, is_tombstone: column(row, 1)? })
}

/// An entry, with what was read of its value.
pub(super) fn entry(
    row: &Row,
    key: Key,
    header: Header,
    value: Option<Bytes>,
) -> Result<Entry, StoreError> {
    let media_type = media_type(row, MEDIA_TYPE, &header, value.as_deref())?;
    Ok(Entry { key, header, media_type, value })
}

/// Gives an entry its value, from a row of key, value and media type.
pub(super) fn add_value(entry: &mut Entry, row: &Row) -> Result<(), StoreError> {
    let value = value(row, 1, &entry.header)?;
    entry.media_type = media_type(row, 2, &entry.header, Some(&value))?;
    entry.value = Some(value);
    Ok(())
}

fn media_type(
    row: &Row,
    index: usize,
    header: &Header,
    value: Option<&[u8]>,
) -> Result<Option<MediaType>, StoreError> {
    let Some(stored_type) = column::<Option<&str>>(row, index)? else { return Ok(None) };
    let media_type = json_tag::media_type_of(stored_type, header.revision, value);
    media_type.map_err(|error| StoreError::Corrupt(format!("a stored media type: {error}")))
}

/// Whether only the value tells what its media type is.
pub(super) fn needs_value(row: &Row, header: &Header) -> Result<bool, StoreError> {
    Ok(column::<Option<&str>>(row, MEDIA_TYPE)?
        .is_some_and(|stored_type| json_tag::needs_verification(stored_type, header.revision)))
}

/// The value of an entry, held to the length that its header tells.
pub(super) fn value(row: &Row, index: usize, header: &Header) -> Result<Bytes, StoreError> {
    let value: &[u8] = column(row, index)?;
    if value.len() as u64 != header.value_len {
        return Err(StoreError::Corrupt(format!(
            "a value has {} bytes, not {}",
            value.len(),
            header.value_len
        )));
    }
    Ok(Bytes::copy_from_slice(value))
}

/// The same where the statement may have left it out.
pub(super) fn value_if_read(
    row: &Row,
    index: usize,
    header: &Header,
) -> Result<Option<Bytes>, StoreError> {
    column::<Option<&[u8]>>(row, index)?.map(|_| value(row, index, header)).transpose()
}

/// A duration as the database counts it.
pub(super) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// A number as the database holds it. All that are counted here stay far below its limit.
pub(super) fn bigint(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
