//! Encodes and decodes log objects. An object consists of the header `kvsarc 3`, one zstd frame,
//! and a checksum (`seal.rs`).
//!
//! The frame contains each record's revision, timestamp, headers and values. Integers are LEB128,
//! timestamps take eight bytes, and the headers and values are length-prefixed. The record numbers
//! and the incarnation are stored in the object's name.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::{LogRecord, Position, RecordId};
use kvstore_types::{
    DecodeError, Revision,
    encoding::{Reader as _, Writer as _},
};

use crate::{
    error::ArchiveError,
    object::{ArchiveObject, ObjectKind},
    seal::{seal, unseal},
};

/// Earlier formats have the same layout. Their headers differ, because an earlier version must not
/// restore records that may contain data that it cannot handle.
const FORMAT: &[u8] = b"kvsarc 3";
const FORMAT_WITHOUT_FIELD_TTLS: &[u8] = b"kvsarc 2";
const FORMAT_WITHOUT_COLLECTIONS: &[u8] = b"kvsarc 1";
/// The fastest regular zstd level, which leaves the CPU to client requests.
const LEVEL: i32 = 1;
/// An upper bound on two kinds of overhead: the position and length prefixes of one record, and the
/// header and checksum of the whole object.
const FRAMING_BYTES: usize = 80;

/// Encodes the records that follow `before` as a log object. `position` is the store position after
/// `before`. Returns `None` if there are no records.
pub(crate) fn encode(
    store: &Arc<str>,
    (before, mut position): (RecordId, Position),
    records: Vec<LogRecord>,
) -> Result<Option<(ArchiveObject, Vec<u8>)>, ArchiveError> {
    let sizes =
        records.iter().map(|record| FRAMING_BYTES + record.headers.len() + record.values.len());
    let mut uncompressed = Vec::with_capacity(sizes.sum());

    let mut last = before;
    let mut lowest: Option<Position> = None;
    for record in records {
        last = record.id;
        // A record without a position changed no data, so the previous position still applies.
        position = record.position.unwrap_or(position);

        // The object's name holds the first revision and the earliest timestamp. A later record can
        // have the earliest timestamp, because kvstore's clock can move backward.
        let lowest_so_far = lowest.get_or_insert(position);
        lowest_so_far.stamp = lowest_so_far.stamp.min(position.stamp);

        uncompressed.put_varint(position.revision.0);
        uncompressed.put_time(position.stamp);
        uncompressed.put_bytes(&record.headers);
        uncompressed.put_bytes(&record.values);
    }
    let Some(lowest) = lowest else { return Ok(None) };

    let object = ArchiveObject::new(store, ObjectKind::Log { before, lowest }, last, position);
    let sealed = seal(&object, compress(&uncompressed)?);
    Ok(Some((object, sealed)))
}

/// Decodes all records of an object, including their positions.
pub(crate) fn decode(
    object: &ArchiveObject,
    sealed: &[u8],
) -> Result<Vec<LogRecord>, ArchiveError> {
    let contents = unseal(object, sealed)?;
    let frame = [FORMAT, FORMAT_WITHOUT_FIELD_TTLS, FORMAT_WITHOUT_COLLECTIONS]
        .into_iter()
        .find_map(|format| contents.strip_prefix(format))
        .ok_or_else(|| ArchiveError::UnsupportedFormat(object.to_string()))?;

    let uncompressed = decompress(object, frame)?;
    decode_records(object, &uncompressed).map_err(|error| ArchiveError::corrupt(object, &error))
}

/// Returns the header followed by a zstd frame, with spare capacity for the checksum.
fn compress(uncompressed: &[u8]) -> Result<Vec<u8>, ArchiveError> {
    let mut contents = vec![0; FRAMING_BYTES + zstd_safe::compress_bound(uncompressed.len())];
    let (format, frame) = contents.split_at_mut(FORMAT.len());
    format.copy_from_slice(FORMAT);

    let length = zstd_safe::compress(frame, uncompressed, LEVEL)
        .map_err(|code| ArchiveError::local(zstd_safe::get_error_name(code)))?;
    contents.truncate(FORMAT.len() + length);
    Ok(contents)
}

fn decompress(object: &ArchiveObject, frame: &[u8]) -> Result<Bytes, ArchiveError> {
    let Some(mut uncompressed) = allocate_for(frame) else {
        return Err(ArchiveError::corrupt(object, &"its uncompressed size is invalid"));
    };

    zstd_safe::decompress(&mut uncompressed, frame)
        .map_err(|code| ArchiveError::corrupt(object, &zstd_safe::get_error_name(code)))?;
    Ok(uncompressed.into())
}

/// Allocates a buffer for the content of a zstd frame. Returns `None` if the frame does not state
/// its size, or if that much memory cannot be allocated.
fn allocate_for(frame: &[u8]) -> Option<Vec<u8>> {
    let Ok(Some(length)) = zstd_safe::get_frame_content_size(frame) else { return None };
    let mut buffer = Vec::new();
    buffer.try_reserve_exact(usize::try_from(length).ok()?).ok()?;
    Some(buffer)
}

fn decode_records(
    object: &ArchiveObject,
    uncompressed: &Bytes,
) -> Result<Vec<LogRecord>, DecodeError> {
    let mut unread = &uncompressed[..];
    let mut records = Vec::new();
    for number in object.first()..=object.last.number {
        let revision = Revision(unread.take_varint()?);
        let stamp = unread.take_time()?;
        let headers = uncompressed.slice_ref(unread.take_bytes()?);
        let values = uncompressed.slice_ref(unread.take_bytes()?);

        records.push(LogRecord {
            id: RecordId { number, ..object.last },
            position: Some(Position { revision, stamp }),
            headers,
            values,
        });
    }

    if unread.is_empty() { Ok(records) } else { Err(DecodeError::TrailingBytes) }
}

#[cfg(test)]
mod tests {
    use kvstore_types::Timestamp;

    use super::*;

    #[test]
    fn records_round_trip_and_corruption_or_renaming_is_detected() {
        let at = |revision, micros| Position {
            revision: Revision(revision),
            stamp: Timestamp::from_micros(micros),
        };
        let record = |number, position, header_bytes: &'static [u8]| LogRecord {
            id: RecordId { number, incarnation: 9 },
            position,
            headers: header_bytes.into(),
            values: header_bytes.repeat(3).into(),
        };
        let records = vec![
            record(5, None, b""),
            record(6, Some(at(8, 20)), b"clock set back"),
            record(7, Some(at(9, 25)), b"h"),
        ];
        let before = RecordId { number: 4, incarnation: 3 };
        let (object, sealed) =
            encode(&"s".into(), (before, at(7, 30)), records.clone()).unwrap().unwrap();
        assert_eq!(
            (object.kind, object.position),
            (ObjectKind::Log { before, lowest: at(7, 20) }, at(9, 25))
        );
        assert_eq!(
            decode(&object, &sealed).unwrap(),
            [&[record(5, Some(at(7, 30)), b"")], &records[1..]].concat()
        );
        for offset in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[offset] ^= 1;
            assert!(
                matches!(decode(&object, &flipped), Err(ArchiveError::Corrupt { .. })),
                "byte {offset}"
            );
        }
        assert!(
            decode(
                &ArchiveObject { last: RecordId { number: 7, incarnation: 8 }, ..object.clone() },
                &sealed
            )
            .is_err()
        );
        assert!(matches!(
            decode(&object, &seal(&object, b"kvsarc 4".into())),
            Err(ArchiveError::UnsupportedFormat(_))
        ));
    }
}
