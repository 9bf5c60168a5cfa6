//! Parses a document into a map of its fields, and serializes that map.

use std::{borrow::Cow, fmt};

use bytes::Bytes;
use indexmap::IndexMap;
use serde::{
    Deserializer as _,
    de::{self, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{plain::PlainHash, text::unquote};
use crate::ViewError;

type FieldMap = IndexMap<Bytes, Bytes, foldhash::fast::RandomState>;

/// The memory that the index needs for one field.
pub(super) const FIELD_BYTES: usize = 96;
/// The parser reserves more memory each time it has read this many fields.
const RESERVE_EVERY_FIELDS: usize = 1_024;
/// The two quotes, the colon and the separator that each field adds to the document.
const FIELD_PUNCTUATION_BYTES: usize = 4;

/// The fields in a map that keeps their order, for a hash that is large or has several changes.
#[derive(Clone, Default)]
pub(super) struct HashIndex {
    /// Maps field names to JSON-encoded values. A deleted field keeps its position with an empty
    /// value, which is not valid JSON, because removing the field would shift all later ones.
    fields: FieldMap,
    deleted: usize,
}

impl HashIndex {
    /// Parses a JSON object. `reserve` is called with the memory that the index needs so far.
    pub(super) fn parse(
        document: &Bytes,
        reserve: &mut dyn FnMut(usize) -> Result<(), ViewError>,
    ) -> Result<Self, ViewError> {
        let json = std::str::from_utf8(document).map_err(|_| ViewError::WrongType)?;
        let mut parser = HashParser { document, reserve, reserve_error: None };
        match serde_json::Deserializer::from_str(json).deserialize_map(&mut parser) {
            Ok(fields) => Ok(Self { fields, deleted: 0 }),
            Err(_) => Err(parser.reserve_error.unwrap_or(ViewError::WrongType)),
        }
    }

    pub(super) fn from_plain(plain: &PlainHash) -> Self {
        let mut fields = FieldMap::default();
        fields.reserve(plain.len() + 1);
        for (name, json) in plain.pairs() {
            fields.insert(plain.json.slice_ref(name), plain.json.slice_ref(json));
        }
        Self { fields, deleted: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.fields.len() - self.deleted
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.fields.len() * FIELD_BYTES
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.fields.get(name).filter(|json| !is_deleted(json))
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.fields.iter().filter(|(_, json)| !is_deleted(json))
    }

    /// Sets a field and returns whether it is new.
    pub(super) fn insert(&mut self, name: Bytes, json: Bytes) -> bool {
        // A field that was deleted and is set again moves to the end, as in Redis.
        if self.fields.get(&name).is_some_and(is_deleted) {
            self.fields.shift_remove(&name);
            self.deleted -= 1;
        }
        self.fields.insert(name, json).is_none()
    }

    /// Removes a field and returns whether it existed.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(json) = self.fields.get_mut(name) else { return false };
        if is_deleted(json) {
            return false;
        }

        *json = Bytes::new();
        self.deleted += 1;
        true
    }

    pub(super) fn to_json(&self) -> Bytes {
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
    reserve: &'a mut dyn FnMut(usize) -> Result<(), ViewError>,
    /// The error of `reserve`, which Serde's own error cannot carry.
    reserve_error: Option<ViewError>,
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
