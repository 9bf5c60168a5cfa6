//! Decodes rows of the `kv` table. The constants are column indexes in these layouts:
//!
//! ```text
//! header   key, tombstone flag, version, revision, created at, updated at, expires at,
//!          value length, media type, then any additional columns
//! entry    the header columns, the database's clock, the value
//! value    key, value, media type
//! ```

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_types::{Entry, Header, Key, MediaType, Revision, Timestamp};
use tokio_postgres::{
    Row,
    types::{FromSql, WasNull},
};

use crate::json_tag;

/// The leading columns of statements that read entries.
pub(super) const KEY: usize = 0;
pub(super) const IS_TOMBSTONE: usize = 1;
const VERSION: usize = 2;
pub(super) const REVISION: usize = 3;
const CREATED_AT: usize = 4;
const UPDATED_AT: usize = 5;
const EXPIRES_AT: usize = 6;
const VALUE_LEN: usize = 7;
const MEDIA_TYPE: usize = 8;

/// The index of the first additional column.
pub(super) const AFTER_HEADER: usize = 9;
/// The index of the database's clock in statements that read entries from `kv`.
pub(super) const ENTRY_CLOCK: usize = AFTER_HEADER;
/// The index of the value in those statements.
pub(super) const ENTRY_VALUE: usize = AFTER_HEADER + 1;
/// The size limit for values that makes a statement omit all of them.
pub(super) const NO_INLINE_VALUES: i64 = -1;

/// The columns that follow the key in statements that read values without headers.
pub(super) const VALUE_AFTER_KEY: usize = 1;
const MEDIA_TYPE_AFTER_VALUE: usize = 2;

/// The index of the database's clock in `clock.sql` and `allocate_revisions.sql`, which begin with
/// the same columns. The next column is the saved time (`store_clock.rs`).
pub(super) const CLOCK_MICROS: usize = 0;
/// The index of the server incarnation in those statements.
pub(super) const CLOCK_SERVER: usize = 2;
/// The index of the revision sequence's OID in those statements.
pub(super) const CLOCK_SEQUENCE: usize = 3;

/// The row stored under a key, without its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoredRow {
    /// For a tombstone, the header contains the revision and time of the deletion, and `expires_at`
    /// is when the row may be removed.
    pub(super) header: Header,
    /// Whether the key was deleted.
    pub(super) is_tombstone: bool,
}

impl StoredRow {
    /// Returns the entry's header, even if it has expired, or `None` for a tombstone.
    pub(super) fn entry(&self) -> Option<Header> {
        (!self.is_tombstone).then_some(self.header)
    }

    /// Returns the revision of the key's last put or delete. A tombstone without a timestamp records
    /// neither, because a batch has only checked that the key is missing.
    pub(super) fn last_write(&self) -> Option<Revision> {
        let is_only_checked = self.is_tombstone && self.header.updated_at == Timestamp::ZERO;
        (!is_only_checked).then_some(self.header.revision)
    }
}

/// Reads a column, and reports corruption if it is null or has an unexpected type.
pub(super) fn column<'a, T: FromSql<'a>>(row: &'a Row, index: usize) -> Result<T, StoreError> {
    row.try_get(index).map_err(|error| match std::error::Error::source(&error) {
        Some(source) if source.is::<WasNull>() => {
            StoreError::Corrupt(format!("column {index} of a row is null"))
        }
        _ => StoreError::Corrupt(format!("column {index} of a row can't be read: {error}")),
    })
}

/// Reads a column that must not be negative.
pub(super) fn number(row: &Row, index: usize) -> Result<u64, StoreError> {
    u64::try_from(column::<i64>(row, index)?)
        .map_err(|_| StoreError::Corrupt(format!("column {index} of a row is negative")))
}

/// Reads a column that contains a number of rows.
pub(super) fn count(row: &Row, index: usize) -> Result<usize, StoreError> {
    usize::try_from(number(row, index)?)
        .map_err(|_| StoreError::Corrupt(format!("column {index} of a row is too large")))
}

pub(super) fn key(row: &Row) -> Result<Key, StoreError> {
    Key::from_stored(column::<&str>(row, KEY)?.as_bytes())
        .map_err(|error| StoreError::Corrupt(format!("invalid stored key: {error}")))
}

pub(super) fn stored(row: &Row) -> Result<StoredRow, StoreError> {
    let header = Header {
        version: number(row, VERSION)?,
        revision: Revision(number(row, REVISION)?),
        created_at: Timestamp::from_micros(column(row, CREATED_AT)?),
        updated_at: Timestamp::from_micros(column(row, UPDATED_AT)?),
        expires_at: column::<Option<i64>>(row, EXPIRES_AT)?.map(Timestamp::from_micros),
        value_len: number(row, VALUE_LEN)?,
    };
    Ok(StoredRow { header, is_tombstone: column(row, IS_TOMBSTONE)? })
}

pub(super) fn stored_by_key(rows: &[Row]) -> Result<HashMap<Key, StoredRow>, StoreError> {
    rows.iter().map(|row| Ok((key(row)?, stored(row)?))).collect()
}

/// Builds an entry from a row and its value, if the value was read.
pub(super) fn entry(
    row: &Row,
    key: Key,
    header: Header,
    value: Option<Bytes>,
) -> Result<Entry, StoreError> {
    let media_type = media_type(row, MEDIA_TYPE, &header, value.as_deref())?;
    Ok(Entry { key, header, media_type, value })
}

/// Sets the value and media type of `entry` from a row that contains the key, the value and the
/// media type.
pub(super) fn add_value(entry: &mut Entry, row: &Row) -> Result<(), StoreError> {
    let (value, media_type) = value_and_type(row, &entry.header)?;
    entry.media_type = media_type;
    entry.value = Some(value);
    Ok(())
}

/// Reads the value and the media type from a row in which they follow the key.
pub(super) fn value_and_type(
    row: &Row,
    header: &Header,
) -> Result<(Bytes, Option<MediaType>), StoreError> {
    let value = value(row, VALUE_AFTER_KEY, header)?;
    let media_type = media_type(row, MEDIA_TYPE_AFTER_VALUE, header, Some(&value))?;
    Ok((value, media_type))
}

fn media_type(
    row: &Row,
    index: usize,
    header: &Header,
    value: Option<&[u8]>,
) -> Result<Option<MediaType>, StoreError> {
    let Some(stored_type) = column::<Option<&str>>(row, index)? else { return Ok(None) };
    let media_type = json_tag::media_type_of(stored_type, header.revision, value);
    media_type.map_err(|error| StoreError::Corrupt(format!("invalid stored media type: {error}")))
}

/// Returns whether the media type can only be determined by inspecting the value. A stored JSON
/// type names the revision for which it was written, as in `application/json;revision=17`. Without
/// a matching revision, an older node may have replaced the value with one that is not JSON.
pub(super) fn needs_value(row: &Row, header: &Header) -> Result<bool, StoreError> {
    Ok(column::<Option<&str>>(row, MEDIA_TYPE)?
        .is_some_and(|stored_type| json_tag::needs_verification(stored_type, header.revision)))
}

/// Reads a value and checks that its length matches the header.
pub(super) fn value(row: &Row, index: usize, header: &Header) -> Result<Bytes, StoreError> {
    let value: &[u8] = column(row, index)?;
    if value.len() as u64 != header.value_len {
        return Err(StoreError::Corrupt(format!(
            "a value has {} bytes instead of {}",
            value.len(),
            header.value_len
        )));
    }

    Ok(Bytes::copy_from_slice(value))
}

/// Like [`value`], but returns `None` if the statement omitted the value.
pub(super) fn value_if_read(
    row: &Row,
    index: usize,
    header: &Header,
) -> Result<Option<Bytes>, StoreError> {
    let is_read = column::<Option<&[u8]>>(row, index)?.is_some();
    if is_read { value(row, index, header).map(Some) } else { Ok(None) }
}

/// Converts a duration to microseconds for the database.
pub(super) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Converts a number to the database's `bigint`. All numbers used here are far below its limit.
pub(super) fn bigint(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
