//! The elements of an inline collection, which stay in their JSON form. A command decodes only the
//! elements that it uses, and a change copies the text of the others.
//!
//! For the list `["a","bc"]`, `text` is `"a","bc"` and `ends` is `[3, 8]`. An element of a sorted
//! set is `["member","score"]`, and one of a hash is `["field","value"]`, with the deadline as a
//! third string if the field has a TTL.

mod json_skipping;
mod search;

use std::ops::Range;

use bytes::Bytes;
use kvstore_types::CollectionKind;

use self::json_skipping::{find_quote_or_escape, skip_element, skip_string};
use super::element::{Element, deadline::FieldDeadline, parse_score, score_key};

const NO_SORT_KEY: u128 = 0;

#[derive(Debug, Clone, Default)]
pub struct InlineElements {
    /// The elements without whitespace, separated by commas.
    text: Bytes,
    /// The offset at which each element ends.
    ends: Vec<usize>,
}

impl InlineElements {
    pub(crate) const EMPTY: Self = Self { text: Bytes::new(), ends: Vec::new() };

    /// Finds the elements in JSON that continues after the opening bracket of an array. `count` is
    /// the expected number, which only sizes an allocation. Returns the elements and the text after
    /// the closing bracket, or `None` if the array is malformed or has whitespace outside strings.
    pub(crate) fn split(json: &Bytes, count: usize) -> Option<(Self, &[u8])> {
        let mut rest = &json[..];
        let mut ends = Vec::with_capacity(count + 1);
        while !rest.starts_with(b"]") {
            if !ends.is_empty() {
                rest = rest.strip_prefix(b",")?;
            }
            rest = skip_element(rest)?;
            ends.push(json.len().wrapping_sub(rest.len()));
        }

        let text = json.slice(..json.len() - rest.len());
        Some((Self { text, ends }, rest.get(1..)?))
    }

    pub(crate) fn new(kind: CollectionKind, elements: &[Element]) -> Self {
        let mut text = Vec::new();
        let mut ends = Vec::new();
        for element in elements {
            if !ends.is_empty() {
                text.push(b',');
            }
            element.write_json(kind, &mut text);
            ends.push(text.len());
        }
        Self { text: text.into(), ends }
    }

    pub const fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Decodes an element. Returns `None` if it is missing or corrupt.
    pub fn get(&self, kind: CollectionKind, index: usize) -> Option<Element> {
        let json = self.slice(index..index + 1)?;
        let is_plain = json.is_ascii() && memchr::memchr(b'\\', json).is_none();

        let mut element =
            if is_plain { decode_plain(kind, json)? } else { decode_json(kind, json)? };

        // The sort key of a set's member is its position in insertion order. An inline head does
        // not store that number, so the members are numbered from 1.
        match kind {
            CollectionKind::Set => element.sort_key = index as u128 + 1,
            CollectionKind::Hash => element.sort_key = self.sort_key_of_field(index)?,
            _ => {}
        }
        Some(element)
    }

    /// Returns the sort key of a hash's element without decoding its field and value. The key is
    /// the element's position from 1, or is derived from the deadline if the field has a TTL.
    pub(crate) fn sort_key_of_field(&self, index: usize) -> Option<u128> {
        let field = self.slice(index..index + 1)?.strip_prefix(b"[")?;
        let value = skip_string(field)?.strip_prefix(b",")?;
        match skip_string(value)? {
            b"]" => Some(index as u128 + 1),
            [b',', b'"', digits @ .., b'"', b']'] => {
                FieldDeadline::parse(digits).map(FieldDeadline::first_sort_key)
            }
            _ => None,
        }
    }

    /// Removes a range of elements, which may be empty, and inserts `element` in its place.
    /// Returns `None` if the range is out of bounds.
    pub(crate) fn splice(
        &mut self,
        kind: CollectionKind,
        range: Range<usize>,
        element: Option<&Element>,
    ) -> Option<()> {
        if range.start > range.end || range.end > self.len() {
            return None;
        }

        // Join the elements before the range, the new element and the elements after the range.
        let added = element.map_or(0, |element| element.payload.len() + 32);
        let mut text = Vec::with_capacity(self.text.len() + added);
        let mut new_end = None;
        if range.start > 0 {
            text.extend_from_slice(self.slice(0..range.start)?);
        }
        if let Some(element) = element {
            push_separator(&mut text);
            element.write_json(kind, &mut text);
            new_end = Some(text.len());
        }
        if range.end < self.len() {
            push_separator(&mut text);
            text.extend_from_slice(self.slice(range.end..self.len())?);
        }

        // The elements after the range keep their distance from the end of the text.
        for end in self.ends.iter_mut().skip(range.end) {
            *end = *end + text.len() - self.text.len();
        }
        self.ends.splice(range, new_end);
        self.text = text.into();
        Some(())
    }

    /// Returns the text of some elements, or `None` if the range is empty or out of bounds.
    fn slice(&self, range: Range<usize>) -> Option<&[u8]> {
        let start = match range.start.checked_sub(1) {
            Some(previous) => self.ends.get(previous)? + 1,
            None => 0,
        };
        let end = *self.ends.get(range.end.checked_sub(1)?)?;
        self.text.get(start..end)
    }
}

/// Decodes ASCII text without escapes. It needs no JSON parser, because its quotes only delimit
/// strings. Only an element of a sorted set gets its sort key here.
#[inline(always)]
fn decode_plain(kind: CollectionKind, json: &[u8]) -> Option<Element> {
    match (kind, json) {
        // "text"
        (CollectionKind::List | CollectionKind::Set, [b'"', text @ .., b'"']) => {
            Some(Element::new(NO_SORT_KEY, Bytes::copy_from_slice(text)))
        }
        // ["member","score"]
        (CollectionKind::SortedSet, [b'[', b'"', text @ .., b'"', b']']) => {
            let (member, rest) = text.split_at(memchr::memchr(b'"', text)?);
            let score = parse_score(rest.strip_prefix(b"\",\"")?)?;
            Some(Element::new(score_key(score), Bytes::copy_from_slice(member)))
        }
        // ["field","value"], possibly with a deadline
        (CollectionKind::Hash, [b'[', b'"', text @ ..]) => {
            let (field, rest) = text.split_at(find_quote_or_escape(text)?);
            let rest = rest.strip_prefix(b"\",\"")?;
            let value = rest.get(..find_quote_or_escape(rest)?)?;
            Some(Element::packed(NO_SORT_KEY, &[field, value]))
        }
        _ => decode_json(kind, json),
    }
}

fn decode_json(kind: CollectionKind, json: &[u8]) -> Option<Element> {
    Element::from_json(kind, std::str::from_utf8(json).ok()?).ok()
}

/// Appends a comma, unless the next element is the first one.
fn push_separator(text: &mut Vec<u8>) {
    if !text.is_empty() {
        text.push(b',');
    }
}
