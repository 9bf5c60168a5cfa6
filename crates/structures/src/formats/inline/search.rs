//! Searches the elements of an inline collection in their JSON text, without decoding them if
//! possible.

use kvstore_types::CollectionKind;

use super::InlineElements;
use crate::formats::element::write_json_string;

/// The first UTF-8 byte of the characters that stand for binary data in a JSON string.
const BINARY_ESCAPE_LEAD_BYTE: u8 = 0xF4;

impl InlineElements {
    /// Returns the index of a member or of a hash's field. A corrupt element can count as a match,
    /// so that the caller decodes it and reports the corruption instead of a missing member.
    pub(crate) fn position(&self, kind: CollectionKind, member: &[u8]) -> Option<usize> {
        if member.len() > self.text.len() {
            return None;
        }

        // Escape sequences and binary data have several spellings, so a substring search could miss
        // them.
        if memchr::memchr2(b'\\', BINARY_ESCAPE_LEAD_BYTE, &self.text).is_some() {
            return self.position_by_decoding(kind, member);
        }

        // The element starts with the member, which is in an array unless the collection is a set.
        let mut wanted = Vec::with_capacity(member.len() + 8);
        if kind != CollectionKind::Set {
            wanted.push(b'[');
        }
        write_json_string(member, &mut wanted);
        self.position_of_prefix(&wanted)
    }

    #[inline]
    fn position_by_decoding(&self, kind: CollectionKind, member: &[u8]) -> Option<usize> {
        (0..self.len()).find(|index| {
            let Some(element) = self.get(kind, *index) else { return true };
            element.member(kind).is_none_or(|stored| stored == member)
        })
    }

    /// Returns the index of the first element whose text starts with `wanted`.
    #[inline]
    fn position_of_prefix(&self, wanted: &[u8]) -> Option<usize> {
        let mut from = 0;
        loop {
            let start = from + memchr::memmem::find(self.text.get(from..)?, wanted)?;

            // An element starts at the beginning of the text, or after the comma that ends another
            // element.
            let Some(comma) = start.checked_sub(1) else { return Some(0) };
            if let Ok(previous) = self.ends.binary_search(&comma) {
                return Some(previous + 1);
            }

            // This match starts inside an element and can overlap the right one, so skip only one
            // byte.
            from = start + 1;
        }
    }

    /// Returns the number of elements whose sort key is less than `sort_key`, or `None` if an
    /// element is corrupt.
    pub(crate) fn rank_of(&self, kind: CollectionKind, sort_key: u128) -> Option<usize> {
        let mut range = 0..self.len();
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            let middle_key = match kind {
                CollectionKind::Hash => self.sort_key_of_field(middle)?,
                _ => self.get(kind, middle)?.sort_key,
            };

            if middle_key < sort_key {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        Some(range.start)
    }
}
