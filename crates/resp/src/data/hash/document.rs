//! Parses, edits and serializes a document. Its values are strings. A value of another JSON type,
//! written through the HTTP API, is returned as its JSON text and keeps its type until it is
//! overwritten.
//!
//! A [`HashDocument`] works directly on the stored text for as long as it can ([`PlainHash`]), and
//! builds a map of the fields otherwise ([`HashIndex`]).

use std::{borrow::Cow, fmt, ops::Range};

use bytes::Bytes;
use indexmap::IndexMap;
use kvstore_service::{FieldExpiry, TransactionValue};
use kvstore_types::{MediaType, escape};
use serde::{
    Deserializer as _,
    de::{self, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::element::{HashElement, unquote};
use crate::{
    error::{CommandError, WRONG_TYPE},
    limits::PLAIN_HASH_BYTES_MAX,
    protocol::numbers::json_number,
};

type FieldMap = IndexMap<Bytes, Bytes, foldhash::fast::RandomState>;

/// The memory that the index needs for one field.
const FIELD_BYTES: usize = 96;
/// The parser reserves more memory each time it has read this many fields.
const RESERVE_EVERY_FIELDS: usize = 1_024;
/// The two quotes, the colon and the separator that each field adds to the document.
const FIELD_PUNCTUATION_BYTES: usize = 4;

pub(crate) fn is_json(content: &TransactionValue) -> bool {
    content.media_type.as_ref().is_some_and(MediaType::is_json)
}

pub(crate) fn is_hash(content: &TransactionValue) -> bool {
    is_json(content) && content.bytes.trim_ascii_start().starts_with(b"{")
}

#[derive(Default)]
pub(crate) struct HashDocument {
    form: HashForm,
    /// The total size of the names and values that were set since the hash was parsed.
    added_bytes: usize,
    /// Whether there are changes that have not been written to the view.
    is_changed: bool,
}

enum HashForm {
    Plain(PlainHash),
    Indexed(HashIndex),
}

impl Default for HashForm {
    fn default() -> Self {
        Self::Indexed(HashIndex::default())
    }
}

impl HashDocument {
    /// Parses a stored value. `reserve` is called with the memory that the hash needs so far.
    pub(super) fn parse(
        content: &TransactionValue,
        reserve: &mut dyn FnMut(usize) -> Result<(), CommandError>,
    ) -> Result<Self, CommandError> {
        let form = if is_json(content)
            && let Some(plain) = PlainHash::parse(&content.bytes)
        {
            HashForm::Plain(plain)
        } else if is_hash(content) {
            HashForm::Indexed(HashIndex::parse(&content.bytes, reserve)?)
        } else {
            return Err(WRONG_TYPE);
        };
        Ok(Self { form, added_bytes: 0, is_changed: false })
    }

    pub(crate) fn len(&self) -> usize {
        match &self.form {
            HashForm::Plain(plain) => plain.len(),
            HashForm::Indexed(index) => index.len(),
        }
    }

    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) const fn mark_written(&mut self) {
        self.is_changed = false;
    }

    /// Returns the memory that the hash needs in addition to the stored document.
    pub(super) fn memory_bytes(&self) -> usize {
        let index_bytes = match &self.form {
            // A later change may need the index.
            HashForm::Plain(plain) => plain.len() * FIELD_BYTES,
            HashForm::Indexed(index) => index.memory_bytes(),
        };
        index_bytes + self.added_bytes
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<HashElement<'_>> {
        let name = escape::to_text(field);
        match &self.form {
            HashForm::Plain(plain) => {
                let json = plain.get(name.as_bytes())?;
                Some(HashElement::Value { json, buffer: &plain.json })
            }
            HashForm::Indexed(index) => {
                let json = index.get(name.as_bytes())?;
                Some(HashElement::Value { json, buffer: json })
            }
        }
    }

    /// Returns whether a field exists. No field of a document has a TTL.
    pub(crate) fn expiry(&self, field: &[u8]) -> FieldExpiry {
        if self.get(field).is_some() { FieldExpiry::Never } else { FieldExpiry::NoField }
    }

    /// Returns the names and values in insertion order.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = [HashElement<'_>; 2]> {
        use HashElement::{Name, Value};
        // The two forms have different iterator types, so both are chained, and one is empty.
        let (plain, index) = match &self.form {
            HashForm::Plain(plain) => (Some(plain), None),
            HashForm::Indexed(index) => (None, Some(index)),
        };

        let plain_pairs = plain.into_iter().flat_map(|plain| {
            let buffer = &plain.json;
            plain.pairs().map(move |(name, json)| [Name { name, buffer }, Value { json, buffer }])
        });
        let indexed_pairs = index
            .into_iter()
            .flat_map(HashIndex::pairs)
            .map(|(name, json)| [Name { name, buffer: name }, Value { json, buffer: json }]);
        plain_pairs.chain(indexed_pairs)
    }

    /// Returns whether all values are plain strings. A collection stores only strings, so only such
    /// a hash can become one without changing its JSON form.
    pub(super) fn has_only_strings(&self) -> bool {
        self.pairs().flatten().all(HashElement::is_plain_string)
    }

    /// Sets a field and returns whether it is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        // Serializing a string cannot fail.
        self.set_json(field, serde_json::to_string(&escape::to_text(value)).unwrap_or_default())
    }

    /// Stores the result of an increment. A JSON number stays a number.
    pub(crate) fn set_number(&mut self, field: &[u8], number: &str) {
        let is_json_number = match self.get(field) {
            Some(HashElement::Value { json, .. }) => !json.starts_with(b"\""),
            Some(HashElement::Name { .. }) | None => false,
        };

        if is_json_number {
            self.set_json(field, json_number(number));
        } else {
            self.set(field, number.as_bytes());
        }
    }

    /// Sets a field to a JSON value, and returns whether the field is new.
    fn set_json(&mut self, field: &[u8], json: String) -> bool {
        let name = escape::to_text(field);
        let is_first_change = !self.is_changed;
        self.is_changed = true;

        // Each replacement in the plain text copies all of it, so only the first change is made
        // there.
        if is_first_change
            && let HashForm::Plain(plain) = &mut self.form
            && plain.replace(name.as_bytes(), json.as_bytes()).is_some()
        {
            // The whole text is now a copy, in addition to the stored document.
            self.added_bytes = plain.json.len();
            return false;
        }

        self.added_bytes += name.len() + json.len();
        self.edit_index(|index| index.insert(name.into_owned().into(), json.into()))
    }

    /// Removes a field and returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        let has_existed = self.edit_index(|index| index.remove(escape::to_text(field).as_bytes()));
        self.is_changed |= has_existed;
        has_existed
    }

    /// Applies `edit` to the index, after building it if the hash has none yet.
    fn edit_index<T>(&mut self, edit: impl FnOnce(&mut HashIndex) -> T) -> T {
        match &mut self.form {
            HashForm::Indexed(index) => edit(index),
            HashForm::Plain(plain) => {
                let mut index = HashIndex::from_plain(plain);
                let result = edit(&mut index);
                self.form = HashForm::Indexed(index);
                result
            }
        }
    }

    pub(super) fn to_json(&self) -> Bytes {
        match &self.form {
            HashForm::Plain(plain) => plain.json.clone(),
            HashForm::Indexed(index) => index.to_json(),
        }
    }
}

/// The text of a small hash that has only strings without escape sequences, and no whitespace.
/// Reading and editing that text is much cheaper than building an index for one command.
struct PlainHash {
    json: Bytes,
    /// The offsets of the opening quotes of each field's name and value. For `{"a":"1","b":"2"}`,
    /// they are `[1, 5]` and `[9, 13]`.
    fields: Vec<[u16; 2]>,
}

impl PlainHash {
    /// Returns `None` unless valid JSON has the plain form.
    fn parse(json: &Bytes) -> Option<Self> {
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

    pub(crate) const fn len(&self) -> usize {
        self.fields.len()
    }

    /// Returns the unquoted name and the JSON value of each field.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.spans().filter_map(|(name, value)| Some((self.json.get(name)?, self.json.get(value)?)))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.json.get(self.find(name)?)
    }

    /// Replaces the value of an existing field with a JSON string. Returns `None` and changes
    /// nothing if there is no such field, or if the hash would not stay plain.
    fn replace(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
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

/// The fields in a map that keeps their order, for a hash that is large or has several changes.
#[derive(Default)]
struct HashIndex {
    /// Maps field names to JSON-encoded values. A deleted field keeps its position with an empty
    /// value, which is not valid JSON, because removing the field would shift all later ones.
    fields: FieldMap,
    deleted: usize,
}

impl HashIndex {
    /// Parses a JSON object. `reserve` is called with the memory that the index needs so far.
    pub(super) fn parse(
        document: &Bytes,
        reserve: &mut dyn FnMut(usize) -> Result<(), CommandError>,
    ) -> Result<Self, CommandError> {
        let json = std::str::from_utf8(document).map_err(|_| WRONG_TYPE)?;
        let mut parser = HashParser { document, reserve, reserve_error: None };
        match serde_json::Deserializer::from_str(json).deserialize_map(&mut parser) {
            Ok(fields) => Ok(Self { fields, deleted: 0 }),
            Err(_) => Err(parser.reserve_error.unwrap_or(WRONG_TYPE)),
        }
    }

    fn from_plain(plain: &PlainHash) -> Self {
        let mut fields = FieldMap::default();
        fields.reserve(plain.len() + 1);
        for (name, json) in plain.pairs() {
            fields.insert(plain.json.slice_ref(name), plain.json.slice_ref(json));
        }
        Self { fields, deleted: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.fields.len() - self.deleted
    }

    fn memory_bytes(&self) -> usize {
        self.fields.len() * FIELD_BYTES
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.fields.get(name).filter(|json| !is_deleted(json))
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.fields.iter().filter(|(_, json)| !is_deleted(json))
    }

    /// Sets a field and returns whether it is new.
    fn insert(&mut self, name: Bytes, json: Bytes) -> bool {
        // A field that was deleted and is set again moves to the end, as in Redis.
        if self.fields.get(&name).is_some_and(is_deleted) {
            self.fields.shift_remove(&name);
            self.deleted -= 1;
        }
        self.fields.insert(name, json).is_none()
    }

    /// Removes a field and returns whether it existed.
    fn remove(&mut self, name: &[u8]) -> bool {
        let Some(json) = self.fields.get_mut(name) else { return false };
        if is_deleted(json) {
            return false;
        }

        *json = Bytes::new();
        self.deleted += 1;
        true
    }

    fn to_json(&self) -> Bytes {
        let field_bytes = self
            .fields
            .iter()
            .map(|(name, value)| name.len() + value.len() + FIELD_PUNCTUATION_BYTES);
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

#[inline]
const fn is_deleted(json: &Bytes) -> bool {
    json.is_empty()
}

struct HashParser<'a> {
    document: &'a Bytes,
    reserve: &'a mut dyn FnMut(usize) -> Result<(), CommandError>,
    /// The error of `reserve`, which Serde's own error cannot carry.
    reserve_error: Option<CommandError>,
}

impl<'de> Visitor<'de> for &mut HashParser<'_> {
    type Value = FieldMap;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = FieldMap::default();
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let name = match unquote(name.get().as_bytes()) {
                Some(Cow::Borrowed(name)) => self.document.slice_ref(name.as_bytes()),
                Some(Cow::Owned(name)) => name.into(),
                None => return Err(de::Error::custom("invalid field name")),
            };
            fields.insert(name, self.document.slice_ref(value.get().as_bytes()));

            if fields.len().is_multiple_of(RESERVE_EVERY_FIELDS)
                && let Err(error) = (self.reserve)(fields.len() * FIELD_BYTES)
            {
                self.reserve_error = Some(error);
                return Err(de::Error::custom("not enough memory for more fields"));
            }
        }

        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    use kvstore_types::Value;

    use super::*;
    use crate::protocol::numbers::Float;

    /// The commit relies on this instead of validating the document.
    #[test]
    fn every_pair_of_edits_keeps_a_document_valid() {
        let texts: [&[u8]; 8] = [
            b"",
            b"a",
            b"n",
            b"\"\\",
            b"\0\n",
            "\u{e9}\u{10ffff}".as_bytes(),
            b"\xff",
            b"\xed\xa0\x80",
        ];
        let sums = ["0", "-0", "-7", ".5", "1e-17", "1e99", "-1.7e308"]
            .map(|text| Float::parse(text.as_bytes()).unwrap().plus(Float::ZERO).unwrap());
        let edits = Vec::from_iter(
            texts
                .iter()
                .flat_map(|field| (0..=texts.len() + sums.len()).map(move |kind| (field, kind))),
        );
        for document in [r#"{"a":"1"}"#, r#" {"\u0061": "1", "n": 1, "\u00e9": {"a": [null]}}"#] {
            let (bytes, media_type) = (document.into(), Some(MediaType::json()));
            let stored = TransactionValue { bytes, media_type, ttl: None };
            for pair in edits.iter().flat_map(|first| edits.iter().map(move |next| [first, next])) {
                let mut hash = HashDocument::parse(&stored, &mut |_| Ok(())).unwrap();
                for (field, kind) in pair {
                    match texts.get(*kind).ok_or_else(|| sums.get(kind - texts.len())) {
                        Ok(value) => _ = hash.set(field, value),
                        Err(Some(sum)) => hash.set_number(field, sum),
                        Err(None) => _ = hash.remove(field),
                    }
                }
                let checked = Value::new(hash.to_json(), Some(MediaType::json()));
                assert!(hash.len() == 0 || checked.is_ok(), "{document}, {pair:?}: {checked:?}");
            }
        }
    }
}
