//! Reads and edits a small document directly in its stored text.

use std::ops::Range;

use bytes::Bytes;

use crate::limits::PLAIN_HASH_BYTES_MAX;

/// The text of a small hash that has only strings without escape sequences, and no whitespace.
/// Reading and editing that text is much cheaper than building an index for one command.
#[derive(Clone)]
pub(super) struct PlainHash {
    pub(super) json: Bytes,
    /// The offsets of the opening quotes of each field's name and value. For `{"a":"1","b":"2"}`,
    /// they are `[1, 5]` and `[9, 13]`.
    fields: Vec<[u16; 2]>,
}

impl PlainHash {
    /// Returns `None` unless valid JSON has the plain form.
    pub(super) fn parse(json: &Bytes) -> Option<Self> {
        if json.len() > PLAIN_HASH_BYTES_MAX || memchr::memchr(b'\\', json).is_some() {
            return None;
        }

        // `from_name` and `from_value` are the rest of the JSON from a name or a value onward, so
        // their lengths give the offsets.
        let mut from_name = json.strip_prefix(b"{")?;
        let mut fields = Vec::with_capacity(json.len() / 8);
        loop {
            let from_value = skip_string(from_name)?.strip_prefix(b":")?;
            let offsets = [from_name, from_value].map(|suffix| (json.len() - suffix.len()) as u16);
            fields.push(offsets);

            match skip_string(from_value)? {
                b"}" => return Some(Self { json: json.clone(), fields }),
                after_value => from_name = after_value.strip_prefix(b",")?,
            }
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.fields.len()
    }

    /// Returns the unquoted name and the JSON value of each field.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.spans().filter_map(|(name, value)| Some((self.json.get(name)?, self.json.get(value)?)))
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.json.get(self.find(name)?)
    }

    /// Replaces the value of an existing field with a JSON string. Returns `None` and changes
    /// nothing if there is no such field, or if the hash would not stay plain.
    pub(super) fn replace(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let old = self.find(name)?;
        if self.json.len() + value.len() > PLAIN_HASH_BYTES_MAX || value.contains(&b'\\') {
            return None;
        }

        self.json = [self.json.get(..old.start)?, value, self.json.get(old.end..)?].concat().into();

        // The fields after the replaced value move by the difference in length.
        let offsets = self.fields.iter_mut().flatten();
        for offset in offsets.filter(|offset| usize::from(**offset) > old.start) {
            *offset = (usize::from(*offset) + value.len() - old.len()) as u16;
        }
        Some(())
    }

    fn find(&self, wanted: &[u8]) -> Option<Range<usize>> {
        self.spans().find_map(|(name, value)| {
            let name = self.json.get(name)?;
            // Most names differ in their length or their last byte.
            let is_wanted = name.last() == wanted.last() && name == wanted;
            is_wanted.then_some(value)
        })
    }

    /// Returns the ranges of each field's unquoted name and JSON value. [`Self::parse`] and
    /// [`Self::replace`] keep the offsets within `json`.
    fn spans(&self) -> impl Iterator<Item = (Range<usize>, Range<usize>)> {
        self.fields.iter().enumerate().map(|(index, offsets)| {
            let [name, value] = offsets.map(usize::from);
            // `next` is the offset of the next name, or the end of the JSON. In both cases, the
            // byte before it is the `,` or `}` that follows the value.
            let next =
                self.fields.get(index + 1).map_or(self.json.len(), |[next, _]| (*next).into());

            // A name starts after its quote and ends before `":`. A value ends before `,` or `}`.
            (name + 1..value - 2, value..next - 1)
        })
    }
}

/// Returns the text after a JSON string that has no escape sequences.
fn skip_string(json: &[u8]) -> Option<&[u8]> {
    let text = json.strip_prefix(b"\"")?;
    text.get(text.iter().position(|byte| *byte == b'"')? + 1..)
}
