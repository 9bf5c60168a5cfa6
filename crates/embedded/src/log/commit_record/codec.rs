//! The binary encoding of a `CommitRecord`. It consists of the *headers*, which hold everything
//! except the values, followed by the concatenated values.
//!
//! This layout lets a watcher filter by prefix or omit values by reading only the headers. Integers
//! use LEB128, times take eight bytes, and names and keys have a length prefix.
//!
//! ```text
//! headers      format (1), revision, timestamp, total size of idempotency records,
//!              then the key, idempotency and meta lists, each preceded by its count
//! key          tag, key
//!              if bit 2 of the tag is set: previous revision, expiry (0: none), out-of-line flag
//!              put: header, media type (empty: none)
//!              delete: revision
//! idempotency  tag, idempotency key
//!              inserted (tag 0): timestamp of the replaced record (0: none), record
//!              evicted (tag 1): timestamp
//! meta         name, value
//! ```
//!
//! The out-of-line flag is set if the previous value is stored separately from its entry's row.

use bytes::Bytes;
use kvstore_storage::Position;
use kvstore_types::{
    DecodeError, Header, IdempotencyKey, IdempotencyRecord, Key, MediaType, Revision, Timestamp,
    Value,
    encoding::{Reader, Writer},
};

use super::{CommitRecord, IdempotencyChange, KeyChange, NewState, PreviousEntry};

const FORMAT: u8 = 1;

// The kinds of key change, which form the low bits of its tag.
const PUT: u8 = 0;
const DELETED: u8 = 1;
const EXPIRED: u8 = 2;
/// Set in the tag if the key had a previous entry.
const REPLACES: u8 = 4;

// The tags of an idempotency change.
const INSERTED: u8 = 0;
const EVICTED: u8 = 1;

impl CommitRecord {
    /// Appends the encoded headers to `out`.
    pub fn encode_headers(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.put_varint(self.position.revision.0);
        out.put_time(self.position.stamp);
        out.put_varint(self.idempotency_bytes);

        out.put_varint(self.keys.len() as u64);
        for change in &self.keys {
            change.encode(out);
        }

        out.put_varint(self.idempotency_changes.len() as u64);
        for change in &self.idempotency_changes {
            change.encode(out);
        }

        out.put_varint(self.meta.len() as u64);
        for (name, value) in &self.meta {
            out.put_bytes(name.as_bytes());
            out.put_bytes(value);
        }
    }

    /// Returns the values in the order of their headers.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.keys.iter().filter_map(|change| {
            if let NewState::Put(_, value) = &change.after { Some(&value.bytes) } else { None }
        })
    }

    /// Decodes only the position, which is at the start of the headers.
    ///
    /// # Errors
    /// Fails like [`Self::decode`].
    pub(crate) fn position_from_headers(mut headers: &[u8]) -> Result<Position, DecodeError> {
        decode_position(&mut headers)
    }

    /// Decodes a complete record. The decoded values are slices of `values` and keep the entire
    /// buffer alive.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid encoding for this version.
    pub fn decode(headers: &[u8], values: Bytes) -> Result<Self, DecodeError> {
        let mut decoded = Self::decode_headers(headers)?;
        add_values(&mut decoded.keys, values)?;
        Ok(decoded)
    }

    /// Decodes only the headers and leaves every value empty.
    ///
    /// # Errors
    /// Fails like [`Self::decode`].
    pub(crate) fn decode_headers(mut headers: &[u8]) -> Result<Self, DecodeError> {
        let headers = &mut headers;
        let position = decode_position(headers)?;
        let idempotency_bytes = headers.take_varint()?;

        let keys = take_list(headers, KeyChange::decode)?;
        let idempotency_changes = take_list(headers, IdempotencyChange::decode)?;
        let meta = take_list(headers, decode_meta)?;
        if !headers.is_empty() {
            return Err(DecodeError::TrailingBytes);
        }

        Ok(Self { position, idempotency_bytes, keys, idempotency_changes, meta })
    }
}

/// Attaches values to changes that were decoded from headers only. The values are slices of
/// `values` and keep the entire buffer alive.
///
/// # Errors
/// Fails if the length of `values` does not match the headers.
pub(crate) fn add_values(changes: &mut [KeyChange], mut values: Bytes) -> Result<(), DecodeError> {
    for change in changes {
        if let NewState::Put(header, value) = &mut change.after {
            let length = usize::try_from(header.value_len).map_err(|_| DecodeError::OutOfRange)?;
            if length > values.len() {
                return Err(DecodeError::Truncated);
            }
            *value = Value::from_stored(values.split_to(length), value.media_type.clone());
        }
    }

    if values.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
}

fn decode_position(headers: &mut &[u8]) -> Result<Position, DecodeError> {
    let format = headers.take_u8()?;
    if format != FORMAT {
        return Err(DecodeError::UnknownFormat(format));
    }

    let revision = Revision(headers.take_varint()?);
    let stamp = headers.take_time()?;
    Ok(Position { revision, stamp })
}

/// Decodes the name and the value of a metadata item.
fn decode_meta(headers: &mut &[u8]) -> Result<(String, Vec<u8>), DecodeError> {
    let name = take_text(headers)?.to_owned();
    let value = headers.take_bytes()?.to_vec();
    Ok((name, value))
}

impl KeyChange {
    fn encode(&self, out: &mut Vec<u8>) {
        let kind = match self.after {
            NewState::Put(..) => PUT,
            NewState::Deleted(_) => DELETED,
            NewState::Expired => EXPIRED,
        };
        out.push(if self.before.is_some() { kind | REPLACES } else { kind });
        out.put_bytes(self.key.as_bytes());

        if let Some(PreviousEntry { revision, expires_at, is_out_of_line }) = self.before {
            out.put_varint(revision.0);
            out.put_time(expires_at.unwrap_or(Timestamp::ZERO));
            out.push(u8::from(is_out_of_line));
        }

        match &self.after {
            NewState::Put(header, value) => {
                header.encode(out);
                let media_type = value.media_type.as_ref().map_or("", MediaType::as_str);
                out.put_bytes(media_type.as_bytes());
            }
            NewState::Deleted(revision) => out.put_varint(revision.0),
            NewState::Expired => {}
        }
    }

    fn decode(headers: &mut &[u8]) -> Result<Self, DecodeError> {
        let tag = headers.take_u8()?;
        let key = Key::from_stored(headers.take_bytes()?).map_err(|_| DecodeError::OutOfRange)?;

        let has_previous = tag & REPLACES != 0;
        let before = if has_previous { Some(PreviousEntry::decode(headers)?) } else { None };
        let after = NewState::decode(tag & !REPLACES, headers)?;
        Ok(Self { key, before, after })
    }
}

impl PreviousEntry {
    fn decode(headers: &mut &[u8]) -> Result<Self, DecodeError> {
        let revision = Revision(headers.take_varint()?);
        let expires_at = take_optional_time(headers)?;
        let is_out_of_line = match headers.take_u8()? {
            0 => false,
            1 => true,
            _ => return Err(DecodeError::OutOfRange),
        };
        Ok(Self { revision, expires_at, is_out_of_line })
    }
}

impl NewState {
    /// Decodes the state of the given kind. The value of a put is left empty.
    fn decode(kind: u8, headers: &mut &[u8]) -> Result<Self, DecodeError> {
        match kind {
            PUT => {
                let header = Header::decode(headers)?;
                let media_type = match take_text(headers)? {
                    "" => None,
                    name => Some(MediaType::new(name).map_err(|_| DecodeError::OutOfRange)?),
                };
                Ok(Self::Put(header, Value::from_stored(Bytes::new(), media_type)))
            }
            DELETED => Ok(Self::Deleted(Revision(headers.take_varint()?))),
            EXPIRED => Ok(Self::Expired),
            _ => Err(DecodeError::OutOfRange),
        }
    }
}

impl IdempotencyChange {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Inserted { key, record, replaced: replaced_stamp } => {
                out.push(INSERTED);
                out.put_bytes(key.as_str().as_bytes());
                out.put_time(replaced_stamp.unwrap_or(Timestamp::ZERO));
                out.put_bytes(&record.encode());
            }
            Self::Evicted { key, stamp } => {
                out.push(EVICTED);
                out.put_bytes(key.as_str().as_bytes());
                out.put_time(*stamp);
            }
        }
    }

    fn decode(headers: &mut &[u8]) -> Result<Self, DecodeError> {
        let tag = headers.take_u8()?;
        let key = IdempotencyKey::new(take_text(headers)?).map_err(|_| DecodeError::OutOfRange)?;

        match tag {
            INSERTED => {
                let replaced = take_optional_time(headers)?;
                let record = IdempotencyRecord::decode(headers.take_bytes()?)?;
                Ok(Self::Inserted { key, record, replaced })
            }
            EVICTED => Ok(Self::Evicted { key, stamp: headers.take_time()? }),
            _ => Err(DecodeError::OutOfRange),
        }
    }
}

/// Zero encodes `None`, which is safe because no entry expires and no record is created at the
/// epoch.
fn take_optional_time(headers: &mut &[u8]) -> Result<Option<Timestamp>, DecodeError> {
    let time = headers.take_time()?;
    Ok((time != Timestamp::ZERO).then_some(time))
}

fn take_text<'a>(headers: &mut &'a [u8]) -> Result<&'a str, DecodeError> {
    std::str::from_utf8(headers.take_bytes()?).map_err(|_| DecodeError::OutOfRange)
}

fn take_list<T>(
    headers: &mut &[u8],
    mut take: impl FnMut(&mut &[u8]) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = headers.take_varint()?;
    (0..count).map(|_| take(headers)).collect()
}
