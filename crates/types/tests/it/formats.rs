//! Tests for the storage formats. They cover fixtures of every released format, round trips of
//! random records, and random input, which must never cause a panic.

use bytes::Bytes;
use kvstore_types::{
    DecodeError, Header, IdempotencyRecord, Kind, RecordedItem, RequestHash, Revision, Timestamp,
};
use proptest::prelude::*;

/// A header in format 1, which must remain readable as long as stored records can contain it.
const HEADER_1: &[u8] = &[
    0x03, // version 3
    0xac, 0x02, // revision 300
    0x00, 0x40, 0xf2, 0x06, 0x00, 0x00, 0x00, 0x00, // created at 116,539,392 us
    0x01, 0x40, 0xf2, 0x06, 0x00, 0x00, 0x00, 0x00, // updated one microsecond later
    0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x01, // expires at 2^56 us
    0x80, 0x20, // value length 4096
];

/// An idempotency record in format 1.
const RECORD_1: &[u8] = &[
    0x01, // format
    0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25,
    26, 27, 28, 29, 30, 31, // hash
    0xac, 0x02, // revision 300
    0x01, 0x40, 0xf2, 0x06, 0x00, 0x00, 0x00, 0x00, // timestamp
    0x02, // two items
    0x02, 0x03, 0x00, 0x40, 0xf2, 0x06, 0x00, 0x00, 0x00, 0x00, // an update to version 3
    0x03, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, // a delete
];

const CREATED: Timestamp = Timestamp::from_micros(0x06f2_4000);

fn header_1() -> Header {
    Header {
        version: 3,
        revision: Revision(300),
        created_at: CREATED,
        updated_at: CREATED.next(),
        expires_at: Some(Timestamp::from_micros(1 << 56)),
        value_len: 4096,
    }
}

fn record_1() -> IdempotencyRecord {
    let items = vec![
        RecordedItem { kind: Kind::Updated, version: 3, created_at: CREATED, kept_expiry: None },
        RecordedItem {
            kind: Kind::Deleted,
            version: 0,
            created_at: Timestamp::ZERO,
            kept_expiry: None,
        },
    ];
    let hash = RequestHash(std::array::from_fn(|at| at as u8));
    IdempotencyRecord {
        hash,
        revision: Revision(300),
        stamp: CREATED.next(),
        items,
        memo: Bytes::new(),
    }
}

fn encoded(header: &Header) -> Vec<u8> {
    let mut out = Vec::new();
    header.encode(&mut out);
    out
}

#[test]
fn format_1_is_read_and_written_byte_for_byte() {
    let mut rest = HEADER_1;
    assert_eq!(Header::decode(&mut rest), Ok(header_1()));
    assert!(rest.is_empty(), "decoding must consume the whole header, but {rest:?} is left");
    assert_eq!(encoded(&header_1()), HEADER_1);
    assert_eq!(IdempotencyRecord::decode(RECORD_1), Ok(record_1()));
    assert_eq!(record_1().encode(), RECORD_1);
}

#[test]
fn truncated_overlong_and_unknown_format_records_are_rejected() {
    for end in 0..HEADER_1.len() {
        assert_eq!(
            Header::decode(&mut &HEADER_1[..end]),
            Err(DecodeError::Truncated),
            "a header truncated to {end} bytes"
        );
    }
    for end in 0..RECORD_1.len() {
        assert_eq!(
            IdempotencyRecord::decode(&RECORD_1[..end]),
            Err(DecodeError::Truncated),
            "a record truncated to {end} bytes"
        );
    }
    assert_eq!(
        IdempotencyRecord::decode(&[RECORD_1, &[0]].concat()),
        Err(DecodeError::TrailingBytes)
    );
    for format in (0..=255).filter(|format| ![1, 2].contains(format)) {
        let other = [&[format], &RECORD_1[1..]].concat();
        assert_eq!(IdempotencyRecord::decode(&other), Err(DecodeError::UnknownFormat(format)));
    }
    let mut unknown_kind = RECORD_1.to_vec();
    unknown_kind[44] = 9;
    assert_eq!(IdempotencyRecord::decode(&unknown_kind), Err(DecodeError::OutOfRange));
    let over_64_bits = [0xff; 11];
    assert_eq!(Header::decode(&mut &over_64_bits[..]), Err(DecodeError::OutOfRange));
}

fn time() -> impl Strategy<Value = Timestamp> {
    any::<i64>().prop_map(Timestamp::from_micros)
}

fn header() -> impl Strategy<Value = Header> {
    // An expiry is always after the epoch, because it is later than the timestamp of a write.
    let expires_at = prop::option::of((1..=i64::MAX).prop_map(Timestamp::from_micros));
    (any::<u64>(), any::<u64>(), time(), time(), expires_at, any::<u64>()).prop_map(
        |(version, revision, created_at, updated_at, expires_at, value_len)| Header {
            version,
            revision: Revision(revision),
            created_at,
            updated_at,
            expires_at,
            value_len,
        },
    )
}

fn record() -> impl Strategy<Value = IdempotencyRecord> {
    let kind = prop::sample::select(
        &[Kind::Created, Kind::Updated, Kind::Deleted, Kind::Missing, Kind::Checked][..],
    );
    let kept = prop::option::of((1..=i64::MAX).prop_map(Timestamp::from_micros));
    let item =
        (kind, any::<u64>(), time(), kept).prop_map(|(kind, version, created_at, kept_expiry)| {
            RecordedItem { kind, version, created_at, kept_expiry }
        });
    let memo = prop::collection::vec(any::<u8>(), 0..20);
    (any::<[u8; 32]>(), any::<u64>(), time(), prop::collection::vec(item, 0..20), memo).prop_map(
        |(hash, revision, stamp, items, memo)| IdempotencyRecord {
            hash: RequestHash(hash),
            revision: Revision(revision),
            stamp,
            items,
            memo: memo.into(),
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn header_round_trips_and_leaves_trailing_bytes(header in header(), after in prop::collection::vec(any::<u8>(), 0..20)) {
        let bytes = [encoded(&header), after.clone()].concat();
        let mut rest = &bytes[..];
        prop_assert_eq!(Header::decode(&mut rest), Ok(header));
        prop_assert_eq!(rest, &after[..]);
    }

    #[test]
    fn record_round_trips(record in record()) {
        prop_assert_eq!(IdempotencyRecord::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn random_bytes_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..200), as_record in any::<bool>()) {
        if as_record && !bytes.is_empty() {
            bytes[0] = 1;
        }
        if let Ok(record) = IdempotencyRecord::decode(&bytes) {
            prop_assert_eq!(IdempotencyRecord::decode(&record.encode()), Ok(record), "a decoded record must round-trip");
        }
        let _ = Header::decode(&mut &bytes[..]);
    }

    #[test]
    fn flipped_byte_never_panics(record in record(), at in any::<prop::sample::Index>(), flip in 1..=255_u8) {
        let mut bytes = record.encode();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        // A varint has several valid encodings, so a flipped byte may even decode to the same
        // record. Decoding must never panic.
        if let Ok(found) = IdempotencyRecord::decode(&bytes) {
            prop_assert!(found.items.len() <= bytes.len(), "no more items than bytes");
        }
    }
}
