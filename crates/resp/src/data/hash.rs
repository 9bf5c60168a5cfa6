//! A parsed hash. A hash is stored as a JSON object whose values are strings. A value of another
//! JSON type, written through the HTTP API, is returned as its JSON text and keeps its type until
//! it is overwritten.
//!
//! Names and values can be any bytes, so `escape::to_text` converts them to text before they are
//! stored, and `escape::to_bytes` reverses that. JSON's own escaping is applied on top.
//!
//! In memory, a hash is either *plain* (the stored text, searched linearly) or *indexed* (a map).
//! A plain hash becomes indexed at a removal, at a new field, or at its second change.

use std::{borrow::Cow, fmt};

use bytes::Bytes;
use indexmap::IndexMap;
use kvstore_service::TransactionValue;
use kvstore_types::{MediaType, escape};
use serde::{
    Deserializer,
    de::{self, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::plain_hash::PlainHash;
use crate::{
    error::{CommandError, WRONG_TYPE},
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
pub(crate) struct RedisHash {
    /// The unindexed text of a small and simple hash. If this is set, `fields` is empty until a
    /// change needs the index.
    plain: Option<PlainHash>,
    /// Maps field names to JSON-encoded values. Most of them are slices of the stored document. A
    /// deleted field keeps its position with an empty value, because removing it would shift all
    /// later fields.
    fields: FieldMap,
    deleted: usize,
    /// The total size of the names and values that were set since the hash was parsed.
    added_bytes: usize,
    pub(crate) is_changed: bool,
}

impl RedisHash {
    /// Parses a stored value. `reserve` is called with the memory that the hash needs so far.
    pub(crate) fn parse(
        content: &TransactionValue,
        reserve: &mut dyn FnMut(usize) -> Result<(), CommandError>,
    ) -> Result<Self, CommandError> {
        if is_json(content)
            && let plain @ Some(_) = PlainHash::open(&content.bytes)
        {
            return Ok(Self { plain, ..Self::default() });
        }

        if !is_hash(content) {
            return Err(WRONG_TYPE);
        }
        let json = std::str::from_utf8(&content.bytes).map_err(|_| WRONG_TYPE)?;

        // The parser replaces this error if it fails to reserve memory.
        let mut error = WRONG_TYPE;
        let parser = HashParser { document: &content.bytes, reserve, error: &mut error };
        let fields =
            serde_json::Deserializer::from_str(json).deserialize_map(parser).map_err(|_| error)?;
        Ok(Self { fields, ..Self::default() })
    }

    pub(crate) fn len(&self) -> usize {
        self.plain.as_ref().map_or(self.fields.len() - self.deleted, PlainHash::len)
    }

    /// Returns the memory that the hash needs in addition to the stored document.
    pub(crate) fn memory_bytes(&self) -> usize {
        (self.len() + self.deleted) * FIELD_BYTES + self.added_bytes
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<HashElement<'_>> {
        let name = escape::to_text(field);
        match &self.plain {
            Some(plain) => plain
                .get(name.as_bytes())
                .map(|json| HashElement::Value { json, buffer: &plain.json }),
            None => self
                .fields
                .get(name.as_bytes())
                .filter(|json| !is_deleted(json))
                .map(|json| HashElement::Value { json, buffer: json }),
        }
    }

    /// Returns the names and values in insertion order.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = [HashElement<'_>; 2]> {
        use HashElement::{Name, Value};
        let plain = self.plain.iter().flat_map(|plain| {
            let buffer = &plain.json;
            plain.pairs().map(move |(name, json)| [Name { name, buffer }, Value { json, buffer }])
        });
        let indexed = self.fields.iter().filter(|(_, json)| !is_deleted(json));
        plain.chain(
            indexed.map(|(name, json)| [Name { name, buffer: name }, Value { json, buffer: json }]),
        )
    }

    /// Returns whether a paged hash would show the same JSON values. That requires strings that
    /// survive the conversion to bytes and back.
    pub(crate) fn has_only_strings(&self) -> bool {
        self.pairs().flatten().all(|element| match element {
            HashElement::Name { name, .. } => survives_round_trip(&String::from_utf8_lossy(name)),
            HashElement::Value { json, .. } => {
                unquote(json).is_some_and(|text| survives_round_trip(&text))
            }
        })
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

    /// Removes a field and returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        self.build_index();
        let Some(json) = self.fields.get_mut(escape::to_text(field).as_bytes()) else {
            return false;
        };
        if is_deleted(json) {
            return false;
        }

        *json = deletion_marker();
        self.deleted += 1;
        self.is_changed = true;
        true
    }

    pub(crate) fn to_json(&self) -> Bytes {
        if let Some(plain) = &self.plain {
            return plain.json.clone();
        }

        let field_bytes = self
            .fields
            .iter()
            .map(|(name, value)| name.len() + value.len() + FIELD_PUNCTUATION_BYTES);
        let mut json = Vec::with_capacity(field_bytes.sum::<usize>() + 1);
        json.push(b'{');

        let live_fields = self.fields.iter().filter(|(_, value)| !is_deleted(value));
        for (index, (name, value)) in live_fields.enumerate() {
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

    fn build_index(&mut self) {
        if let Some(plain) = self.plain.take() {
            self.fields.reserve(plain.len() + 1);
            for (name, json) in plain.pairs() {
                self.fields.insert(plain.json.slice_ref(name), plain.json.slice_ref(json));
            }
        }
    }

    /// Sets a field to a JSON value, and returns whether the field is new.
    fn set_json(&mut self, field: &[u8], json: String) -> bool {
        let name = escape::to_text(field);

        // Each replacement in the plain text copies all of it, so only the first change is made
        // there.
        if !self.is_changed
            && let Some(plain) = &mut self.plain
        {
            let is_replaced = plain.replace(name.as_bytes(), json.as_bytes()).is_some();
            if is_replaced {
                self.is_changed = true;
                self.added_bytes = plain.json.len();
                return false;
            }
        }

        self.build_index();
        let name = Bytes::from(name.into_owned());
        // A field that was deleted and is set again moves to the end, as in Redis.
        if self.fields.get(&name).is_some_and(is_deleted) {
            self.fields.shift_remove(&name);
            self.deleted -= 1;
        }

        self.is_changed = true;
        self.added_bytes += name.len() + json.len();
        self.fields.insert(name, json.into()).is_none()
    }
}

/// The name or the value of a field, in its stored form, with the buffer that contains it.
#[derive(Clone, Copy)]
pub(crate) enum HashElement<'a> {
    Name { name: &'a [u8], buffer: &'a Bytes },
    Value { json: &'a [u8], buffer: &'a Bytes },
}

impl<'a> HashElement<'a> {
    /// Returns the bytes that a client sees. They are borrowed unless they contain escapes.
    pub(crate) fn bytes(self) -> Cow<'a, [u8]> {
        let text = match self {
            Self::Name { name, .. } => String::from_utf8_lossy(name),
            Self::Value { json, .. } => match unquote(json) {
                Some(text) => text,
                None => return Cow::Borrowed(json),
            },
        };

        match text {
            Cow::Borrowed(text) if !escape::has_escapes(text) => Cow::Borrowed(text.as_bytes()),
            text => Cow::Owned(escape::to_bytes(&text)),
        }
    }

    /// Returns the buffer that [`Self::bytes`] borrows from.
    pub(crate) const fn buffer(self) -> &'a Bytes {
        let (Self::Name { buffer, .. } | Self::Value { buffer, .. }) = self;
        buffer
    }
}

/// Returns the value that marks a field as deleted. No JSON text is empty.
#[inline]
const fn deletion_marker() -> Bytes {
    Bytes::new()
}

/// Returns whether a field's value is the [`deletion_marker`].
#[inline]
const fn is_deleted(json: &Bytes) -> bool {
    json.is_empty()
}

fn survives_round_trip(text: &str) -> bool {
    escape::to_text(&escape::to_bytes(text)) == text
}

/// Returns the contents of a JSON string, or `None` for any other JSON value.
fn unquote(json: &[u8]) -> Option<Cow<'_, str>> {
    let [b'"', inner @ .., b'"'] = json else { return None };
    if inner.contains(&b'\\') {
        serde_json::from_slice(json).ok().map(Cow::Owned)
    } else {
        std::str::from_utf8(inner).ok().map(Cow::Borrowed)
    }
}

struct HashParser<'a> {
    document: &'a Bytes,
    reserve: &'a mut dyn FnMut(usize) -> Result<(), CommandError>,
    error: &'a mut CommandError,
}

impl<'de> Visitor<'de> for HashParser<'_> {
    type Value = FieldMap;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = FieldMap::default();
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let name = unquote(name.get().as_bytes())
                .ok_or_else(|| de::Error::custom("invalid field name"))?;
            let name = match name {
                Cow::Borrowed(name) => self.document.slice_ref(name.as_bytes()),
                Cow::Owned(name) => name.into(),
            };
            fields.insert(name, self.document.slice_ref(value.get().as_bytes()));

            if fields.len().is_multiple_of(RESERVE_EVERY_FIELDS)
                && let Err(error) = (self.reserve)(fields.len() * FIELD_BYTES)
            {
                *self.error = error;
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
                let mut hash = RedisHash::parse(&stored, &mut |_| Ok(())).unwrap();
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
