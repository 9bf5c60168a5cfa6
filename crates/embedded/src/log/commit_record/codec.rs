//! The stored form of `CommitRecord`: the *heads*, which tell everything but the values, and the values one after the other.
//!
//! Whoever follows the log by a prefix, or without values, reads the heads alone. Integers are LEB128, times eight bytes, names and keys
//! are preceded by their length.
//!
//! ```text
//! heads     format (1), revision, stamp, bytes of idempotency records; then three lists, each preceded by its count
//! key       tag, key; where bit 2 is set, what was stored: revision, expiry (0: none), whether its value lay apart;
//!           then of a put its header and its media type (empty: none), of a delete its revision
//! request   tag (0 kept, 1 forgotten), idempotency key, stamp of the one that had ended (0: none), record; or stamp
//! meta      name, value
//! ```

use bytes::Bytes;
use kvstore_storage::Position;
use kvstore_types::{
    DecodeError, Header, IdempotencyKey, IdempotencyRecord, Key, MediaType, Revision, Timestamp,
    Value,
    encoding::{Reader, Writer},
};

use super::{CommitRecord, KeyChange, NewState, PreviousEntry, RequestChange};

const FORMAT: u8 = 1;
const PUT: u8 = 0;
const DELETED: u8 = 1;
const EXPIRED: u8 = 2;
/// Set in the tag of a key that held an entry.
const REPLACES: u8 = 4;
const INSERTED: u8 = 0;
const EVICTED: u8 = 1;

impl CommitRecord {
    /// Appends the heads.
    pub fn encode_headers(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.put_varint(self.position.revision.0);
        out.put_time(self.position.stamp);
        out.put_varint(self.request_bytes);
        out.put_varint(self.keys.len() as u64);
        self.keys.iter().for_each(|change| change.encode(out));
        out.put_varint(self.requests.len() as u64);
        self.requests.iter().for_each(|change| change.encode(out));
        out.put_varint(self.meta.len() as u64);
        for (name, value) in &self.meta {
            out.put_bytes(name.as_bytes());
            out.put_bytes(value);
        }
    }

    /// The values, in the order of their heads.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.keys.iter().filter_map(|change| {
            if let NewState::Put(_, value) = &change.after { Some(&value.bytes) } else { None }
        })
    }

    /// The position alone, with which the heads begin.
    ///
    /// # Errors
    /// As for [`Self::decode`].
    pub(crate) fn position_from_headers(mut headers: &[u8]) -> Result<Position, DecodeError> {
        decode_position(&mut headers)
    }

    /// Reads both. The values are slices of `values`, and keep all of it.
    ///
    /// # Errors
    /// The bytes are not what this version writes.
    pub fn decode(headers: &[u8], values: Bytes) -> Result<Self, DecodeError> {
        let mut decoded = Self::decode_headers(headers)?;
        add_values(&mut decoded.keys, values)?;
        Ok(decoded)
    }

    /// Reads the heads alone. Every value is empty.
    ///
    /// # Errors
    /// As for [`Self::decode`].
    pub(crate) fn decode_headers(mut headers: &[u8]) -> Result<Self, DecodeError> {
        let headers = &mut headers;
        let position = decode_position(headers)?;
        let request_bytes = headers.take_varint()?;
        let keys = take_list(headers, KeyChange::decode)?;
        let requests = take_list(headers, RequestChange::decode)?;
        let meta = take_list(headers, |headers| {
            Ok((text(headers.take_bytes()?)?.to_owned(), headers.take_bytes()?.to_vec()))
        })?;
        if headers.is_empty() {
            Ok(Self { position, request_bytes, keys, requests, meta })
        } else {
            Err(DecodeError::TrailingBytes)
        }
    }
}

/// Gives changes that were read from heads alone their values, which are slices of these bytes, and keep all of them.
///
/// # Errors
/// There are more bytes or fewer than the heads say.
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
    match headers.take_u8()? {
        FORMAT => {
            Ok(Position { revision: Revision(headers.take_varint()?), stamp: headers.take_time()? })
        }
        other => Err(DecodeError::UnknownFormat(other)),
    }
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
                out.put_bytes(value.media_type.as_ref().map_or("", MediaType::as_str).as_bytes());
            }
            NewState::Deleted(revision) => out.put_varint(revision.0),
            NewState::Expired => {}
        }
    }

    fn decode(headers: &mut &[u8]) -> Result<Self, DecodeError> {
        let tag = headers.take_u8()?;
        let key = Key::from_stored(headers.take_bytes()?).map_err(|_| DecodeError::OutOfRange)?;
        let before = if tag & REPLACES != 0 {
            let (revision, expires_at) =
                (Revision(headers.take_varint()?), take_optional_time(headers)?);
            let is_out_of_line = match headers.take_u8()? {
                0 => false,
                1 => true,
                _ => return Err(DecodeError::OutOfRange),
            };
            Some(PreviousEntry { revision, expires_at, is_out_of_line })
        } else {
            None
        };
        let after = match tag & !REPLACES {
            PUT => {
                let header = Header::decode(headers)?;
                let media_type = match text(headers.take_bytes()?)? {
                    "" => None,
                    name => Some(MediaType::new(name).map_err(|_| DecodeError::OutOfRange)?),
                };
                NewState::Put(header, Value::from_stored(Bytes::new(), media_type))
            }
            DELETED => NewState::Deleted(Revision(headers.take_varint()?)),
            EXPIRED => NewState::Expired,
            _ => return Err(DecodeError::OutOfRange),
        };
        Ok(Self { key, before, after })
    }
}

impl RequestChange {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Inserted { key, record, replaced: ended } => {
                out.push(INSERTED);
                out.put_bytes(key.as_str().as_bytes());
                out.put_time(ended.unwrap_or(Timestamp::ZERO));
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
        let key = IdempotencyKey::new(text(headers.take_bytes()?)?)
            .map_err(|_| DecodeError::OutOfRange)?;
        match tag {
            INSERTED => {
                let ended = take_optional_time(headers)?;
                Ok(Self::Inserted {
                    key,
                    replaced: ended,
                    record: IdempotencyRecord::decode(headers.take_bytes()?)?,
                })
            }
            EVICTED => Ok(Self::Evicted { key, stamp: headers.take_time()? }),
            _ => Err(DecodeError::OutOfRange),
        }
    }
}

/// No entry expires at the epoch, and no record was made then.
fn take_optional_time(headers: &mut &[u8]) -> Result<Option<Timestamp>, DecodeError> {
    Ok(Some(headers.take_time()?).filter(|time| *time != Timestamp::ZERO))
}

fn text(bytes: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(bytes).map_err(|_| DecodeError::OutOfRange)
}

fn take_list<T>(
    headers: &mut &[u8],
    mut take: impl FnMut(&mut &[u8]) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = headers.take_varint()?;
    (0..count).map(|_| take(headers)).collect()
}
