//! The layout of keys and records in the storage engine, which is the same for every engine.
//!
//! | table | key | value |
//! |---|---|---|
//! | `entries` | key | entry record (`entry_record.rs`) |
//! | `values` | key, 0, revision | out-of-line value |
//! | `expiry` | expiry time, revision, key | whether the value is inline |
//! | `idempotency` | `k`, idempotency key | idempotency record |
//! | `idempotency` | `q`, timestamp, idempotency key | size of the record and this queue entry |
//! | `meta` | name | applied position, clock state or cluster state |
//!
//! `entry_record.rs` says which values are inline, and `applied_tip.rs` describes the applied
//! position.
//!
//! Numbers in keys are big-endian, so they sort in numeric order. Keys never contain a zero byte,
//! so `key, 0` is never a prefix of another key.

use kvstore_types::{DecodeError, Key, Revision, Timestamp};

use super::entry_record::{ValuePlacement, decode_placement};

/// An expired entry, which may be deleted if the key is still at this revision. Entries sort by
/// expiry time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpiredEntry {
    pub expires_at: Timestamp,
    pub revision: Revision,
    pub key: Key,
}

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

#[cfg(test)]
mod tests {
    use kvstore_storage::Position;

    use super::*;
    use crate::{log::wal::RecordId, tables::applied_tip::AppliedLogTip};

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
