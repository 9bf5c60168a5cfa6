//! The compact form in which the cache holds the state of a small entry. It exists only in memory.
//!
//! It starts with the number of the log record and a tag. Unless the key is missing, they are
//! followed by the media type if the tag needs one, the header and the value.

use bytes::Bytes;
use kvstore_types::{
    CollectionKind, Header, MediaType, Projection, Value,
    encoding::{Reader as _, Writer as _},
};

use super::key_state::{CachedEntry, CachedKeyState};

const MISSING: u8 = 0;
const UNTYPED: u8 = 1;
const JSON: u8 = 2;
/// The name of the collection's kind follows, from which a reader gets the media type without an
/// allocation.
const COLLECTION: u8 = 3;
const OTHER_MEDIA_TYPE: u8 = 4;

/// The space that is allocated at first for the bytes before the value.
const PREFIX_CAPACITY: usize = 64;

/// A state whose value is still in the cache's memory.
pub(super) struct PackedState<'a> {
    record: u64,
    entry: Option<PackedEntry<'a>>,
}

struct PackedEntry<'a> {
    header: Header,
    tag: u8,
    media_type: &'a [u8],
    value: &'a [u8],
}

impl<'a> PackedState<'a> {
    /// Returns the bytes that come before the value.
    pub(super) fn prefix(state: &CachedKeyState) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(PREFIX_CAPACITY);
        prefix.put_varint(state.record);
        let Some(CachedEntry { header, value }) = &state.entry else {
            prefix.push(MISSING);
            return prefix;
        };

        put_media_type(&mut prefix, value.media_type.as_ref());
        header.encode(&mut prefix);
        prefix
    }

    #[inline]
    pub(super) fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let record = bytes.take_varint().ok()?;
        let tag = bytes.take_u8().ok()?;
        let media_type = match tag {
            MISSING => return Some(Self { record, entry: None }),
            COLLECTION | OTHER_MEDIA_TYPE => bytes.take_bytes().ok()?,
            _ => &[],
        };

        let header = Header::decode(&mut bytes).ok()?;
        Some(Self { record, entry: Some(PackedEntry { header, tag, media_type, value: bytes }) })
    }

    pub(super) fn header(&self) -> Option<Header> {
        self.entry.as_ref().map(|entry| entry.header)
    }

    pub(super) fn value_len(&self) -> usize {
        self.entry.as_ref().map_or(0, |entry| entry.value.len())
    }

    /// Copies the state out of the cache. With [`Projection::Header`], its value is empty.
    #[inline]
    pub(super) fn unpack(&self, projection: Projection) -> Option<CachedKeyState> {
        let Some(entry) = &self.entry else { return Some(CachedKeyState::new(self.record, None)) };

        let media_type = match entry.tag {
            UNTYPED => None,
            JSON => Some(MediaType::json()),
            COLLECTION => Some(CollectionKind::from_name(entry.type_name()?)?.media_type()),
            _ => Some(MediaType::new(entry.type_name()?).ok()?),
        };
        let bytes = match projection {
            Projection::Full => Bytes::copy_from_slice(entry.value),
            Projection::Header => Bytes::new(),
        };

        let value = Value::from_stored(bytes, media_type);
        Some(CachedKeyState::new(self.record, Some((entry.header, value))))
    }
}

/// Appends the tag for a media type, followed by a name if the tag needs one.
#[inline]
fn put_media_type(prefix: &mut Vec<u8>, media_type: Option<&MediaType>) {
    let Some(media_type) = media_type else {
        prefix.push(UNTYPED);
        return;
    };

    if media_type.is_json() {
        prefix.push(JSON);
    } else if let Some(kind) = CollectionKind::of(Some(media_type)) {
        prefix.push(COLLECTION);
        prefix.put_bytes(kind.name().as_bytes());
    } else {
        prefix.push(OTHER_MEDIA_TYPE);
        prefix.put_bytes(media_type.as_str().as_bytes());
    }
}

impl PackedEntry<'_> {
    /// Returns the name of the media type or of the collection's kind, depending on the tag.
    fn type_name(&self) -> Option<&str> {
        std::str::from_utf8(self.media_type).ok()
    }
}

#[cfg(test)]
mod tests {
    use kvstore_types::{Revision, Timestamp};

    use super::*;

    #[test]
    fn every_kind_of_state_round_trips() {
        let media_types = [
            None,
            Some(MediaType::json()),
            Some(CollectionKind::List.media_type()),
            Some(CollectionKind::SortedSet.media_type()),
            MediaType::new("text/html; charset=utf-8").ok(),
            MediaType::new("application/vnd.kvstore.unknown+json").ok(),
        ];
        let mut states = vec![CachedKeyState::new(u64::MAX, None)];
        for media_type in media_types {
            for (bytes, expires_at) in [("", None), ("[1]", Some(Timestamp::from_micros(9)))] {
                let header = Header {
                    version: 300,
                    revision: Revision(1 << 50),
                    created_at: Timestamp::from_micros(1),
                    updated_at: Timestamp::from_micros(2),
                    expires_at,
                    value_len: bytes.len() as u64,
                };
                let value = Value::from_stored(bytes.into(), media_type.clone());
                states.push(CachedKeyState::new(7, Some((header, value))));
            }
        }

        for state in states {
            let bytes = [&PackedState::prefix(&state), state.value_bytes()].concat();
            let packed = PackedState::parse(&bytes).unwrap();
            assert_eq!(packed.header(), state.header());
            assert_eq!(packed.unpack(Projection::Full), Some(state));
        }
    }
}
