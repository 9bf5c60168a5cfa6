//! The elements of all kinds of collections, their sort keys, and their JSON form.
//!
//! The *sort key* of an element is the number by which its collection orders it. An *insertion
//! counter* numbers the members in the order of their arrival.
//!
//! | Kind | Sort key | Payload | JSON |
//! |---|---|---|---|
//! | List | none | the element | `"a"` |
//! | Set | an insertion counter | the member | `"a"` |
//! | Sorted set | the score | the member | `["a","1.5"]` |
//! | Stream | the ID | packed fields and values | `["1-0","field","value"]` |
//! | Hash | an insertion counter | the packed field and value | `["field","value"]` |
//! | Hash, with a TTL | the [deadline](crate::formats::element::deadline) | the same | `["field","value","1800000000000"]` |

pub(crate) mod deadline;
mod json;
pub(crate) mod json_chunks;
pub(crate) mod json_string;
pub(crate) mod score;
pub(crate) mod stream_id;

use bytes::Bytes;
use kvstore_types::{
    CollectionKind, Timestamp,
    encoding::{Reader as _, Writer as _},
};

use self::{deadline::FieldDeadline, json_string::json_size, score::score_of_key};
pub(crate) use self::{json_string::write_json_string, stream_id::DEFAULT_SEQUENCE};
pub(crate) use self::{
    score::{format_double, parse_score, score_key},
    stream_id::{format_stream_id, parse_stream_id},
};

/// An element of a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    pub sort_key: u128,
    pub payload: Bytes,
}

impl Element {
    #[must_use]
    pub const fn new(sort_key: u128, payload: Bytes) -> Self {
        Self { sort_key, payload }
    }

    /// Creates an element of a stream or a hash.
    #[must_use]
    pub fn packed(sort_key: u128, fields: &[impl AsRef<[u8]>]) -> Self {
        // Each string is stored after its length, which is a varint of usually at most 4 bytes.
        let mut payload = Vec::with_capacity(fields.iter().map(|f| f.as_ref().len() + 4).sum());
        for field in fields {
            payload.put_bytes(field.as_ref());
        }
        Self { sort_key, payload: payload.into() }
    }

    /// Returns the fields and values of an element of a stream or a hash.
    pub fn fields(&self) -> impl Iterator<Item = Bytes> {
        unpack(&self.payload).map(|field| self.payload.slice_ref(field))
    }

    /// Returns the deadline of a hash's field, if it has a TTL.
    #[must_use]
    pub const fn deadline(&self) -> Option<FieldDeadline> {
        FieldDeadline::of_sort_key(self.sort_key)
    }

    /// Returns whether a hash's field has expired.
    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.deadline().is_some_and(|deadline| deadline.has_passed(now))
    }

    /// Returns the score of a member of a sorted set. This reverses [`score_key`].
    #[must_use]
    pub const fn score(&self) -> f64 {
        score_of_key(self.sort_key)
    }

    /// Returns the bytes that identify the element: a hash's field, or else the whole payload.
    /// Returns `None` if the payload of a hash is malformed.
    pub fn member(&self, kind: CollectionKind) -> Option<&[u8]> {
        match kind {
            CollectionKind::Hash => unpack(&self.payload).next(),
            _ => Some(&self.payload),
        }
    }

    /// Returns the two strings of a hash's element, or `None` if its payload is malformed.
    pub fn field_and_value(&self) -> Option<(&[u8], &[u8])> {
        let mut rest = &self.payload[..];
        let field = rest.take_bytes().ok()?;
        let value = rest.take_bytes().ok()?;
        rest.is_empty().then_some((field, value))
    }

    /// Returns the element's share of the collection's size. For a hash, this is its exact size in
    /// a JSON object, as in `"field":"value",`, where one byte follows each string.
    pub(crate) fn size(&self, kind: CollectionKind) -> u64 {
        match kind {
            CollectionKind::Hash => unpack(&self.payload).map(|text| json_size(text) + 1).sum(),
            _ => self.payload.len() as u64,
        }
    }
}

/// Returns the width of the sort key in a page.
pub(crate) const fn sort_key_bytes(kind: CollectionKind) -> usize {
    match kind {
        CollectionKind::List => 0,
        CollectionKind::Stream => 16,
        _ => 8,
    }
}

/// Returns whether the elements are distinct and can be looked up by member.
pub const fn has_members(kind: CollectionKind) -> bool {
    !matches!(kind, CollectionKind::List | CollectionKind::Stream)
}

/// Returns the strings of a packed payload. It ends at the first one that is truncated.
fn unpack(mut payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || payload.take_bytes().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_size_is_exact_for_every_byte() {
        for byte in 0..=u8::MAX {
            let (bytes, mut json) = ([0xc3, byte, b'a'], Vec::new());
            write_json_string(&bytes, &mut json);
            assert_eq!(json_size(&bytes), json.len() as u64, "{byte}");
        }
    }
}
