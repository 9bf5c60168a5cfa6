//! The layout of keys and records in the storage engine, which is the same for every engine.
//!
//! | table | key | value |
//! |---|---|---|
//! | `entries` | key | entry record |
//! | `values` | key, 0, revision | out-of-line value |
//! | `expiry` | expiry time, revision, key | whether the value is inline |
//! | `idempotency` | `k`, idempotency key | idempotency record |
//! | `idempotency` | `q`, timestamp, idempotency key | size of the record and this queue entry |
//! | `meta` | name | applied position, clock state or cluster state |
//!
//! A value of up to 4 KiB is *inline*, which means that it is part of its entry record. A larger
//! value is *out of line*, in the `values` table. The *applied position* is the revision and
//! timestamp that the stored data has reached (see `AppliedLogTip`).
//!
//! Numbers in keys are big-endian, so they sort in numeric order. Keys never contain a zero byte,
//! so `key, 0` is never a prefix of another key.

use std::cmp::Ordering;

use kvstore_storage::Position;
use kvstore_types::{
    DecodeError, Header, Key, MediaType, Revision, Timestamp, Value,
    encoding::{Reader as _, Writer as _},
};

use crate::engine::ExpiredEntry;

use crate::log::{commit_record::is_out_of_line, wal::RecordId};

/// The tables of a database. A storage engine needs to know only their access patterns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Read by key and scanned in both directions. Values are at most about 4 KiB.
    Entries,
    /// Read by key. Values can be many MiB.
    Values,
    /// Scanned and deleted from the front.
    Expiry,
    /// Scanned, and read by key. Most lookups are for missing keys.
    Idempotency,
    /// A few small rows, one of which changes with each write.
    Meta,
}

/// The key in the `meta` table that stores the position.
pub(crate) const POSITION_KEY: &[u8] = b"position";
/// The prefix of all other keys in the `meta` table.
pub(crate) const META_PREFIX: &str = "group:";

/// The first byte of an entry record without a media type. An entry record has this layout:
///
/// ```text
/// format (1), placement (1), header, media type if any, value if inline
/// ```
const RECORD_FORMAT: u8 = 1;
/// Like [`RECORD_FORMAT`], but the header is followed by a media type with a one-byte length
/// prefix.
const TYPED_RECORD_FORMAT: u8 = 2;
/// The first byte of a stored `AppliedLogTip`.
const POSITION_FORMAT: u8 = 2;
/// The first byte of a tip that is only read, never written. Such a tip has a revision, a timestamp
/// and `idempotency_bytes`, with eight bytes each, and no log record ID.
const FIRST_POSITION_FORMAT: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValuePlacement {
    Inline = 0,
    OutOfLine = 1,
}

impl ValuePlacement {
    pub(crate) const fn of(value_len: u64) -> Self {
        if is_out_of_line(value_len) { Self::OutOfLine } else { Self::Inline }
    }
}

/// A decoded entry record, which borrows from the stored bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryRecord<'a> {
    pub(crate) header: Header,
    media_type: Option<&'a str>,
    /// The value, if it is stored inline.
    pub(crate) inline: Option<&'a [u8]>,
}

impl<'a> EntryRecord<'a> {
    pub(crate) fn encode(header: &Header, value: &Value, out: &mut Vec<u8>) {
        let format = if value.media_type.is_some() { TYPED_RECORD_FORMAT } else { RECORD_FORMAT };
        let placement = ValuePlacement::of(header.value_len);
        out.clear();
        out.extend_from_slice(&[format, placement as u8]);
        header.encode(out);

        if let Some(media_type) = &value.media_type {
            // A media type has at most 255 single-byte characters.
            out.push(media_type.as_str().len() as u8);
            out.extend_from_slice(media_type.as_str().as_bytes());
        }
        if placement == ValuePlacement::Inline {
            out.extend_from_slice(&value.bytes);
        }
    }

    /// Returns the media type of the value, if it has one. Decoding does not validate the media
    /// type, so an invalid one counts as absent and the value stays readable.
    pub(crate) fn media_type(&self) -> Option<MediaType> {
        self.media_type.and_then(|text| MediaType::new(text).ok())
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (&[format, placement], mut rest) =
            bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
        if !matches!(format, RECORD_FORMAT | TYPED_RECORD_FORMAT) {
            return Err(DecodeError::UnknownFormat(format));
        }

        let header = Header::decode(&mut rest)?;
        let media_type =
            if format == TYPED_RECORD_FORMAT { Some(take_media_type(&mut rest)?) } else { None };

        let inline = match decode_placement(placement)? {
            ValuePlacement::Inline => Some(rest),
            ValuePlacement::OutOfLine => None,
        };

        // The record ends with the value if that is inline, and with nothing otherwise.
        let expected_len = if inline.is_some() { header.value_len } else { 0 };
        match (rest.len() as u64).cmp(&expected_len) {
            Ordering::Less => Err(DecodeError::Truncated),
            Ordering::Equal => Ok(Self { header, media_type, inline }),
            Ordering::Greater => Err(DecodeError::TrailingBytes),
        }
    }
}

const fn decode_placement(byte: u8) -> Result<ValuePlacement, DecodeError> {
    match byte {
        0 => Ok(ValuePlacement::Inline),
        1 => Ok(ValuePlacement::OutOfLine),
        _ => Err(DecodeError::OutOfRange),
    }
}

fn take_media_type<'a>(bytes: &mut &'a [u8]) -> Result<&'a str, DecodeError> {
    let (length, after_length) = bytes.split_first().ok_or(DecodeError::Truncated)?;
    let (text, after_text) =
        after_length.split_at_checked(usize::from(*length)).ok_or(DecodeError::Truncated)?;
    *bytes = after_text;
    std::str::from_utf8(text).map_err(|_| DecodeError::OutOfRange)
}

/// The key prefix of an idempotency record.
pub(crate) const IDEMPOTENCY_RECORD_PREFIX: u8 = b'k';
/// The key prefix of an entry in the idempotency eviction queue.
pub(crate) const QUEUE_PREFIX: u8 = b'q';

pub(crate) fn meta_key(name: &str) -> Vec<u8> {
    [META_PREFIX, name].concat().into_bytes()
}

/// Returns the smallest key that sorts after `key`.
pub(crate) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

pub(crate) fn idempotency_record_key(key: &str) -> Vec<u8> {
    [&[IDEMPOTENCY_RECORD_PREFIX], key.as_bytes()].concat()
}

pub(crate) fn queue_key(stamp: Timestamp, key: &str) -> Vec<u8> {
    [&[QUEUE_PREFIX], &stamp.as_micros().to_be_bytes()[..], key.as_bytes()].concat()
}

/// Parses the timestamp and idempotency key from a queue key without its prefix byte.
pub(crate) fn parse_queue_key(rest: &[u8]) -> Option<(Timestamp, &str)> {
    let (stamp, key) = rest.split_first_chunk::<8>()?;
    Some((Timestamp::from_micros(i64::from_be_bytes(*stamp)), std::str::from_utf8(key).ok()?))
}

/// Returns the storage key of an out-of-line value.
pub(crate) fn value_key(key: &Key, revision: Revision) -> Vec<u8> {
    [key.as_bytes(), &[0], &revision.0.to_be_bytes()].concat()
}

/// Parses the entry key and revision from the storage key of an out-of-line value.
pub(crate) fn parse_value_key(bytes: &[u8]) -> Result<(Key, Revision), DecodeError> {
    let (rest, revision) = bytes.split_last_chunk::<8>().ok_or(DecodeError::Truncated)?;
    let key = rest.strip_suffix(&[0]).ok_or(DecodeError::OutOfRange)?;
    let key = Key::from_stored(key).map_err(|_| DecodeError::OutOfRange)?;
    Ok((key, Revision(u64::from_be_bytes(*revision))))
}

/// Returns an entry's key in the expiry index.
pub(crate) fn expiry_key(key: &Key, revision: Revision, expires_at: Timestamp) -> Vec<u8> {
    [&expires_at.as_micros().to_be_bytes(), &revision.0.to_be_bytes(), key.as_bytes()].concat()
}

/// Returns the index key that separates entries that have expired at `time` from those that have
/// not.
pub(crate) fn first_expiry_key_after(time: Timestamp) -> Vec<u8> {
    time.next().as_micros().to_be_bytes().to_vec()
}

/// Parses the expiry time, revision and entry key from an expiry index key.
pub(crate) fn parse_expiry_key(bytes: &[u8]) -> Result<ExpiredEntry, DecodeError> {
    let (time, rest) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
    let (revision, key) = rest.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
    let key = Key::from_stored(key).map_err(|_| DecodeError::OutOfRange)?;

    let expires_at = Timestamp::from_micros(i64::from_be_bytes(*time));
    let revision = Revision(u64::from_be_bytes(*revision));
    Ok(ExpiredEntry { expires_at, revision, key })
}

/// Encodes the value of an expiry index record.
pub(crate) const fn encode_expiry(placement: ValuePlacement) -> [u8; 1] {
    [placement as u8]
}

pub(crate) const fn decode_expiry(bytes: &[u8]) -> Result<ValuePlacement, DecodeError> {
    match bytes {
        [] => Err(DecodeError::Truncated),
        [byte] => decode_placement(*byte),
        _ => Err(DecodeError::OutOfRange),
    }
}

/// The *tip* of the applied log: the last applied record and the store's counters after that
/// record. The storage engine saves the tip with each write, so that startup knows where to begin
/// replaying the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AppliedLogTip {
    pub(crate) position: Position,
    /// The last applied log record.
    pub(crate) record: RecordId,
    pub(crate) idempotency_bytes: u64,
}

impl AppliedLogTip {
    pub(crate) fn is_format_1(stored: &[u8]) -> bool {
        stored.first() == Some(&FIRST_POSITION_FORMAT)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![POSITION_FORMAT];
        out.put_varint(self.position.revision.0);
        out.put_time(self.position.stamp);
        out.put_varint(self.record.number);
        out.put_varint(self.record.incarnation);
        out.put_varint(self.idempotency_bytes);
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        let bytes = &mut bytes;
        let tip = match bytes.take_u8()? {
            FIRST_POSITION_FORMAT => Self::take_format_1(bytes)?,
            POSITION_FORMAT => Self::take_format_2(bytes)?,
            format => return Err(DecodeError::UnknownFormat(format)),
        };
        if bytes.is_empty() { Ok(tip) } else { Err(DecodeError::TrailingBytes) }
    }

    fn take_format_1(bytes: &mut &[u8]) -> Result<Self, DecodeError> {
        let revision = Revision(u64::from_le_bytes(bytes.take_array()?));
        let position = Position { revision, stamp: bytes.take_time()? };
        let idempotency_bytes = u64::from_le_bytes(bytes.take_array()?);
        Ok(Self { position, record: RecordId::default(), idempotency_bytes })
    }

    fn take_format_2(bytes: &mut &[u8]) -> Result<Self, DecodeError> {
        let revision = Revision(bytes.take_varint()?);
        let position = Position { revision, stamp: bytes.take_time()? };
        let record = RecordId { number: bytes.take_varint()?, incarnation: bytes.take_varint()? };
        let idempotency_bytes = bytes.take_varint()?;
        Ok(Self { position, record, idempotency_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::commit_record::INLINE_BYTES_MAX;

    fn header(value_len: u64) -> Header {
        Header {
            version: 3,
            revision: Revision(300),
            created_at: Timestamp::from_micros(1),
            updated_at: Timestamp::from_micros(2),
            expires_at: Some(Timestamp::from_micros(3)),
            value_len,
        }
    }

    /// Existing databases contain these exact bytes, so they must remain readable.
    #[test]
    fn original_record_format_is_stable() {
        let stored = [
            1, 0, 3, 0xac, 2, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0,
            0, 2, b'h', b'i',
        ];
        let mut written = Vec::new();
        EntryRecord::encode(&header(2), &"hi".into(), &mut written);
        assert_eq!(written, stored);
        assert_eq!(
            EntryRecord::decode(&stored),
            Ok(EntryRecord { header: header(2), media_type: None, inline: Some(b"hi") })
        );
    }

    #[test]
    fn media_type_follows_the_header() {
        let value = Value::from_stored("hi".into(), MediaType::new("a/b").ok());
        let mut written = Vec::new();
        EntryRecord::encode(&header(2), &value, &mut written);
        assert!(written.starts_with(&[2, 0]) && written.ends_with(b"\x03a/bhi"), "{written:?}");
        assert_eq!(
            EntryRecord::decode(&written).map(|record| record.media_type()),
            Ok(value.media_type.clone())
        );
        for end in 0..written.len() {
            assert!(
                EntryRecord::decode(&written[..end]).is_err(),
                "a record truncated to {end} bytes was accepted"
            );
        }
    }

    #[test]
    fn large_value_is_stored_out_of_line() {
        let value = Value::from(vec![7; INLINE_BYTES_MAX as usize + 1]);
        let header = header(value.len() as u64);
        let mut written = Vec::new();
        EntryRecord::encode(&header, &value, &mut written);
        assert_eq!(
            EntryRecord::decode(&written),
            Ok(EntryRecord { header, media_type: None, inline: None })
        );
    }

    #[test]
    fn corrupt_records_are_rejected() {
        let mut written = Vec::new();
        EntryRecord::encode(&header(2), &"hi".into(), &mut written);
        for end in 0..written.len() {
            assert!(
                EntryRecord::decode(&written[..end]).is_err(),
                "a record truncated to {end} bytes was accepted"
            );
        }
        written[0] = 9;
        assert_eq!(EntryRecord::decode(&written), Err(DecodeError::UnknownFormat(9)));
        assert_eq!(AppliedLogTip::decode(&[9]), Err(DecodeError::UnknownFormat(9)));
    }

    #[test]
    fn format_1_position_is_decoded() {
        let stored = [1, 7, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        let position = Position { revision: Revision(7), stamp: Timestamp::from_micros(8) };
        assert_eq!(
            AppliedLogTip::decode(&stored),
            Ok(AppliedLogTip { position, record: RecordId::default(), idempotency_bytes: 9 })
        );
        assert_eq!(AppliedLogTip::decode(&stored[..24]), Err(DecodeError::Truncated));
        assert_eq!(
            AppliedLogTip::decode(&[&stored[..], &[0]].concat()),
            Err(DecodeError::TrailingBytes)
        );
    }

    #[test]
    fn positions_and_expiry_keys_round_trip() {
        let position = Position { revision: Revision(7), stamp: Timestamp::from_micros(8) };
        let tip = AppliedLogTip {
            position,
            record: RecordId { number: 9, incarnation: u64::MAX },
            idempotency_bytes: 10,
        };
        assert_eq!(AppliedLogTip::decode(&tip.encode()), Ok(tip));
        let key = Key::new("k").expect("a key");
        let stored = expiry_key(&key, Revision(5), Timestamp::from_micros(6));
        assert_eq!(parse_value_key(&value_key(&key, Revision(5))), Ok((key.clone(), Revision(5))));
        assert_eq!(
            parse_expiry_key(&stored),
            Ok(ExpiredEntry { expires_at: Timestamp::from_micros(6), revision: Revision(5), key })
        );
        for placement in [ValuePlacement::Inline, ValuePlacement::OutOfLine] {
            assert_eq!(decode_expiry(&encode_expiry(placement)), Ok(placement));
        }
        assert_eq!(decode_expiry(&[2]), Err(DecodeError::OutOfRange));
    }
}
