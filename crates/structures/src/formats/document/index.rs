//! Parses a document into a table of its fields, and serializes that table.

use std::{fmt, hash::BuildHasher, ops::Range};

use bytes::Bytes;
use foldhash::fast::RandomState;
use hashbrown::{HashTable, hash_table::Entry};
use serde::{
    Deserializer as _,
    de::{self, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{plain::PlainHash, text::unquote};
use crate::ViewError;

/// The memory that the index needs for one field.
pub(super) const FIELD_BYTES: usize = 96;
/// The parser reserves more memory each time it has read this many fields.
const RESERVE_EVERY_FIELDS: usize = 1_024;
/// The index is rebuilt once it has this many more deleted fields than existing ones.
const DELETED_FIELDS_MIN: usize = 64;
/// The two quotes, the colon and the separator that each field adds to the document.
const FIELD_PUNCTUATION_BYTES: usize = 4;

/// The fields in their order, for a hash that is large or has several changes. It has only offsets, so
/// that a savepoint can copy it cheaply, as each script in a pipeline on one hash does.
#[derive(Clone, Default)]
pub(super) struct HashIndex {
    text: Text,
    /// A deleted field keeps its position with an empty value, which is not valid JSON, because
    /// removing each field would shift all later ones.
    fields: Vec<Field>,
    /// The positions of the fields that exist, by their names.
    positions: HashTable<usize>,
    hasher: RandomState,
}

/// The location of an unquoted name and its JSON value in the [`Text`].
#[derive(Clone)]
struct Field {
    name: Range<usize>,
    json: Range<usize>,
}

/// The document, followed by the names and values that it does not contain.
#[derive(Clone, Default)]
struct Text {
    document: Bytes,
    added: Vec<u8>,
}

impl Text {
    /// Returns the location of `bytes`, which it appends unless they are a slice of the document.
    fn locate(&mut self, bytes: &[u8]) -> Range<usize> {
        self.document.subslice_range(bytes).map(Into::into).unwrap_or_else(|| {
            let start = self.document.len() + self.added.len();
            self.added.extend_from_slice(bytes);
            start..start + bytes.len()
        })
    }

    /// `range` is a result of [`Self::locate`], so it is always within the text.
    fn get(&self, range: &Range<usize>) -> &[u8] {
        let bytes = match range.start.checked_sub(self.document.len()) {
            Some(start) => self.added.get(start..start + range.len()),
            None => self.document.get(range.clone()),
        };
        bytes.unwrap_or_default()
    }
}

impl HashIndex {
    fn empty(document: &Bytes) -> Self {
        Self { text: Text { document: document.clone(), added: Vec::new() }, ..Self::default() }
    }

    /// Parses a JSON object. `reserve` is called with the memory that the index needs so far.
    pub(super) fn parse(
        document: &Bytes,
        reserve: &mut dyn FnMut(usize) -> Result<(), ViewError>,
    ) -> Result<Self, ViewError> {
        let json = std::str::from_utf8(document).map_err(|_| ViewError::WrongType)?;
        let mut parser = HashParser { index: Self::empty(document), reserve, reserve_error: None };
        match serde_json::Deserializer::from_str(json).deserialize_map(&mut parser) {
            Ok(()) => Ok(parser.index),
            Err(_) => Err(parser.reserve_error.unwrap_or(ViewError::WrongType)),
        }
    }

    pub(super) fn from_plain(plain: &PlainHash) -> Self {
        Self::of_pairs(&plain.json, plain.len(), plain.pairs())
    }

    fn of_pairs<'a>(
        document: &Bytes,
        count: usize,
        pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Self {
        let mut index = Self::empty(document);
        index.fields.reserve(count + 1);
        index.positions = HashTable::with_capacity(count + 1);
        for (name, json) in pairs {
            index.insert(name, json);
        }
        index
    }

    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.fields.len() * FIELD_BYTES
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        let has_name = |position: &usize| name_at(&self.text, &self.fields, *position) == name;
        let position = self.positions.find(self.hasher.hash_one(name), has_name)?;
        Some(self.text.get(&self.fields.get(*position)?.json))
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let existing = self.fields.iter().filter(|field| !field.json.is_empty());
        existing.map(|field| (self.text.get(&field.name), self.text.get(&field.json)))
    }

    /// Sets a field and returns whether it is new. A field that was deleted and is set again moves to
    /// the end, as in Redis.
    pub(super) fn insert(&mut self, name: &[u8], json: &[u8]) -> bool {
        let Self { text, fields, positions, hasher } = self;
        let json = text.locate(json);

        let has_name = |position: &usize| name_at(text, fields, *position) == name;
        let rehash = |position: &usize| hasher.hash_one(name_at(text, fields, *position));
        match positions.entry(hasher.hash_one(name), has_name, rehash) {
            Entry::Occupied(position) => {
                if let Some(field) = fields.get_mut(*position.get()) {
                    field.json = json;
                }
                false
            }
            Entry::Vacant(position) => {
                position.insert(fields.len());
                fields.push(Field { name: text.locate(name), json });
                true
            }
        }
    }

    /// Removes a field and returns whether it existed.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let has_name = |position: &usize| name_at(&self.text, &self.fields, *position) == name;
        let Ok(entry) = self.positions.find_entry(self.hasher.hash_one(name), has_name) else {
            return false;
        };

        let (position, _) = entry.remove();
        if let Some(field) = self.fields.get_mut(position) {
            field.json = 0..0;
        }

        if self.fields.len() > 2 * self.len() + DELETED_FIELDS_MIN {
            *self = Self::of_pairs(&self.text.document, self.len(), self.pairs());
        }
        true
    }

    pub(super) fn to_json(&self) -> Bytes {
        let field_bytes =
            self.pairs().map(|(name, value)| name.len() + value.len() + FIELD_PUNCTUATION_BYTES);
        let mut json = Vec::with_capacity(field_bytes.sum::<usize>() + 1);
        json.push(b'{');

        for (index, (name, value)) in self.pairs().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            // Writing a string to memory cannot fail.
            let _ = serde_json::to_writer(&mut json, &String::from_utf8_lossy(name));
            json.push(b':');
            json.extend_from_slice(value);
        }

        json.push(b'}');
        json.into()
    }
}

fn name_at<'a>(text: &'a Text, fields: &[Field], position: usize) -> &'a [u8] {
    fields.get(position).map_or(&[], |field| text.get(&field.name))
}

struct HashParser<'a> {
    index: HashIndex,
    reserve: &'a mut dyn FnMut(usize) -> Result<(), ViewError>,
    /// The error of `reserve`, which Serde's own error cannot carry.
    reserve_error: Option<ViewError>,
}

impl<'de> Visitor<'de> for &mut HashParser<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let name = unquote(name.get().as_bytes());
            let name = name.ok_or_else(|| de::Error::custom("invalid field name"))?;
            self.index.insert(name.as_bytes(), value.get().as_bytes());

            if self.index.len().is_multiple_of(RESERVE_EVERY_FIELDS)
                && let Err(error) = (self.reserve)(self.index.memory_bytes())
            {
                self.reserve_error = Some(error);
                return Err(de::Error::custom("not enough memory for more fields"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_order_while_others_are_deleted_and_set_again() {
        let document = Bytes::from(r#"{"a":1,"":"e","\u0062":"2","a":"3","c":[]}"#);
        let mut index = HashIndex::parse(&document, &mut |_| Ok(())).unwrap();
        assert!(index.insert(b"d", b"4"));

        for round in 0..1_000 {
            assert!(index.remove(b"b") && !index.remove(b"b"));
            assert!(index.insert(b"b", round.to_string().as_bytes()));
            assert_eq!(index.to_json(), format!(r#"{{"a":"3","":"e","c":[],"d":4,"b":{round}}}"#));
            assert_eq!(index.get(b""), Some(&br#""e""#[..]));
            assert!(index.fields.len() < 100);
        }
    }
}
