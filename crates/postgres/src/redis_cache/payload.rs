//! Defines `CachePayload`, the data cached in Redis for a key. It is either an entry or a record
//! that the key is missing.
//!
//! Format 1 has this layout, with the prefix's integers in little-endian order:
//!
//! ```text
//! prefix   format (1 byte), checksum (4), kind (1), store identity (8), epoch (8)
//! entry    header, media type with a one-byte length (only for TYPED), value
//! ```
//!
//! The kind `ABSENT` has only the prefix. The checksum is a CRC-32C of the key and all bytes after
//! the checksum. Everything is validated, because other programs may write to the same Redis.

use bytes::Bytes;
use kvstore_types::{Entry, Header, Key};

use crate::json_tag::{media_type_of, tagged_media_type};

const FORMAT: u8 = 1;
const ABSENT: u8 = 0;
const PRESENT: u8 = 1;
/// An entry whose value has a media type.
const TYPED: u8 = 2;
const CRC_OFFSET: usize = 1;
const KIND_OFFSET: usize = 5;
/// The size of the format byte, checksum, kind, identity and epoch.
const PREFIX_BYTES: usize = 1 + 4 + 1 + 8 + 8;
/// The initial capacity for an entry's header and media type.
const METADATA_BYTES_ESTIMATE: usize = 64;

/// The cached result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CachePayload {
    /// The identity of the store that the payload belongs to.
    pub(super) store: u64,
    /// The epoch in which the node started to read this result for the cache. A new epoch begins
    /// whenever caching is suspended or resumed.
    pub(super) epoch: u64,
    /// The entry with its value, or `None` if the key is missing.
    pub(super) entry: Option<Entry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum PayloadError {
    #[error("a cached entry has a format that this version does not support")]
    UnknownFormat,
    #[error("a cached entry is corrupt")]
    Corrupt,
}

/// Encodes the result of a read of `key` for caching.
pub(super) fn encode(
    key: &Key,
    store: u64,
    epoch: u64,
    entry: Option<(&Entry, &Bytes)>,
) -> Vec<u8> {
    let kind = match entry {
        None => ABSENT,
        Some((Entry { media_type: None, .. }, _)) => PRESENT,
        Some(_) => TYPED,
    };

    let value_len = entry.map_or(0, |(_, value)| value.len());
    let mut out = Vec::with_capacity(PREFIX_BYTES + METADATA_BYTES_ESTIMATE + value_len);
    out.push(FORMAT);
    // The checksum is filled in below, once the bytes that it covers are complete.
    out.extend_from_slice(&[0; 4]);
    out.push(kind);
    out.extend_from_slice(&store.to_le_bytes());
    out.extend_from_slice(&epoch.to_le_bytes());

    if let Some((Entry { header, media_type, .. }, value)) = entry {
        header.encode(&mut out);
        if let Some(media_type) = media_type {
            // A JSON media type gets the entry's revision as a parameter (see `json_tag.rs`).
            let tagged = tagged_media_type(media_type, header.revision);
            // A media type has at most 255 ASCII characters, so its length fits in a byte.
            out.push(tagged.len() as u8);
            out.extend_from_slice(tagged.as_bytes());
        }
        out.extend_from_slice(value);
    }

    // The prefix was written above, so both offsets are within `out`.
    let (format_and_crc, covered) = out.split_at_mut(KIND_OFFSET);
    let (_, crc) = format_and_crc.split_at_mut(CRC_OFFSET);
    crc.copy_from_slice(&checksum(key, covered).to_le_bytes());
    out
}

fn checksum(key: &Key, rest: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), rest)
}

impl CachePayload {
    pub(super) fn decode(key: &Key, bytes: &Bytes) -> Result<Self, PayloadError> {
        let (format, rest) = bytes.split_first().ok_or(PayloadError::Corrupt)?;
        if *format != FORMAT {
            return Err(PayloadError::UnknownFormat);
        }

        let (sum, rest) = rest.split_first_chunk::<4>().ok_or(PayloadError::Corrupt)?;
        if u32::from_le_bytes(*sum) != checksum(key, rest) {
            return Err(PayloadError::Corrupt);
        }

        let (kind, rest) = rest.split_first().ok_or(PayloadError::Corrupt)?;
        let (store, rest) = rest.split_first_chunk::<8>().ok_or(PayloadError::Corrupt)?;
        let (epoch, rest) = rest.split_first_chunk::<8>().ok_or(PayloadError::Corrupt)?;

        let entry = match *kind {
            ABSENT if rest.is_empty() => None,
            PRESENT | TYPED => Some(decode_entry(key, *kind, bytes, rest)?),
            _ => return Err(PayloadError::Corrupt),
        };
        Ok(Self { store: u64::from_le_bytes(*store), epoch: u64::from_le_bytes(*epoch), entry })
    }
}

/// Decodes the entry in `rest`, which is the part of `payload` after the prefix. The entry's value
/// shares the memory of `payload`.
fn decode_entry(
    key: &Key,
    kind: u8,
    payload: &Bytes,
    mut rest: &[u8],
) -> Result<Entry, PayloadError> {
    let header = Header::decode(&mut rest).map_err(|_| PayloadError::Corrupt)?;
    let stored_type = if kind == TYPED {
        Some(take_media_type(&mut rest).ok_or(PayloadError::Corrupt)?)
    } else {
        None
    };

    let value = rest;
    if header.value_len != value.len() as u64 {
        return Err(PayloadError::Corrupt);
    }

    let media_type = match stored_type {
        Some(stored_type) => media_type_of(stored_type, header.revision, Some(value))
            .map_err(|_| PayloadError::Corrupt)?,
        None => None,
    };
    Ok(Entry { key: key.clone(), header, media_type, value: Some(payload.slice_ref(value)) })
}

fn take_media_type<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let (length, after) = rest.split_first()?;
    let (text, after) = after.split_at_checked(usize::from(*length))?;
    *rest = after;
    std::str::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use kvstore_types::{MediaType, Revision, Timestamp};

    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).expect("a valid key")
    }

    fn header(value_len: u64) -> Header {
        let at = Timestamp::from_micros;
        Header {
            version: 3,
            revision: Revision(300),
            created_at: at(1),
            updated_at: at(2),
            expires_at: Some(at(3)),
            value_len,
        }
    }

    #[test]
    fn reads_format_version_1() {
        // These bytes were written by the first version. Payloads in a running deployment must
        // either stay readable or be rejected because of their format byte.
        let stored = Bytes::from_static(&[
            1, 82, 168, 50, 98, 1, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 3, 172, 2, 1, 0,
            0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, b'h', b'i',
        ]);
        let (value, entry) =
            (Bytes::from_static(b"hi"), Entry::new(key("a"), header(2), "hi".into()));
        assert_eq!(
            encode(&key("a"), 7, 9, Some((&entry, &value))),
            stored,
            "the encoding must not change"
        );
        assert_eq!(
            CachePayload::decode(&key("a"), &stored),
            Ok(CachePayload { store: 7, epoch: 9, entry: Some(entry) })
        );
    }

    #[test]
    fn media_type_round_trips_and_any_corruption_is_detected() {
        let entry = Entry {
            media_type: MediaType::new("a/b").ok(),
            ..Entry::new(key("a"), header(2), "hi".into())
        };
        let stored = encode(&key("a"), 7, 9, Some((&entry, &Bytes::from_static(b"hi"))));
        assert_eq!(
            CachePayload::decode(&key("a"), &stored.clone().into()),
            Ok(CachePayload { store: 7, epoch: 9, entry: Some(entry) })
        );
        for at in 0..stored.len() {
            let mut corrupted = stored.clone();
            corrupted[at] ^= 1;
            assert!(
                CachePayload::decode(&key("a"), &corrupted.into()).is_err(),
                "byte {at} was changed"
            );
        }
        for len in 0..stored.len() {
            assert!(
                CachePayload::decode(&key("a"), &Bytes::copy_from_slice(&stored[..len])).is_err(),
                "truncated to {len} bytes"
            );
        }
        assert_eq!(
            CachePayload::decode(&key("b"), &stored.into()),
            Err(PayloadError::Corrupt),
            "a payload must not be valid for another key"
        );
    }

    /// This can happen when versions are mixed. A version without media types overwrites a JSON
    /// value with plain text, and a version without JSON tags then caches the row with its old
    /// media type.
    #[test]
    fn text_mislabeled_as_json_loses_its_media_type() {
        let named = |name: &str| MediaType::new(name).ok();
        for (text, expected) in [("hi", None), ("[]", named("application/json"))] {
            // Encode a media type of the same length, and then patch its name in the payload.
            let typed = Entry {
                media_type: named("application/abcd"),
                ..Entry::new(key("a"), header(2), text.into())
            };
            let mut stored =
                encode(&key("a"), 7, 9, Some((&typed, &Bytes::copy_from_slice(text.as_bytes()))));
            let at = stored
                .windows(4)
                .position(|part| part == b"abcd")
                .expect("the media type should be in the payload");
            stored[at..at + 4].copy_from_slice(b"json");
            let sum = checksum(&key("a"), &stored[KIND_OFFSET..]).to_le_bytes();
            stored[CRC_OFFSET..KIND_OFFSET].copy_from_slice(&sum);
            let found = CachePayload::decode(&key("a"), &stored.into())
                .map(|payload| payload.entry.and_then(|entry| entry.media_type));
            assert_eq!(found, Ok(expected), "{text}");
        }
    }

    #[test]
    fn missing_key_round_trips() {
        let stored = encode(&key("a"), 7, 9, None);
        assert_eq!(
            CachePayload::decode(&key("a"), &stored.into()),
            Ok(CachePayload { store: 7, epoch: 9, entry: None })
        );
    }
}
