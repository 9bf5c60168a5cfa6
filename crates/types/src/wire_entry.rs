//! Defines `WireEntry`, the JSON representation of an entry, and the authoritative list of its
//! fields. Restore, import and the client parse entries with this type, and the OpenAPI schema is
//! generated from the same list. Callers interpret the field values themselves.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::json::JsonString;

/// Describes a field of an entry's JSON representation.
#[derive(Debug, Clone, Copy)]
pub struct WireField {
    /// The field name.
    pub name: &'static str,
    /// The type of the field.
    pub field_type: FieldType,
    /// Whether a complete entry may omit the field.
    pub is_optional: bool,
    /// The description of the field in the API documentation.
    pub description: &'static str,
}

/// The type of an entry field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldType {
    /// Any JSON value, including `null`.
    Json,
    /// A string.
    Text,
    /// A positive integer.
    Counter,
    /// An RFC 3339 timestamp with six fractional digits.
    Time,
}

macro_rules! fields {
    ($($name:ident $field_type:ident $presence:ident $description:literal)*) => {
        /// The fields of an entry, each as raw JSON text.
        #[derive(Debug, Clone, Copy)]
        pub struct WireEntry<'a> { $(#[doc = $description] pub $name: Option<&'a RawValue>,)* }

        const COUNT: usize = [$(stringify!($name)),*].len();

        impl<'a> WireEntry<'a> {
            /// The field names, in the order in which responses list them.
            pub const NAMES: [&'static str; COUNT] = [$(stringify!($name)),*];
            /// The field descriptions, in the same order as [`Self::NAMES`].
            pub const FIELDS: [WireField; COUNT] = [$(
                WireField { name: stringify!($name), field_type: FieldType::$field_type, is_optional: $presence, description: $description }
            ),*];

            /// Creates an entry from raw field values in the order of [`Self::NAMES`].
            #[must_use]
            pub const fn from_texts([$($name),*]: [Option<&'a RawValue>; COUNT]) -> Self {
                Self { $($name),* }
            }

            /// Returns the name and raw value of each field that is present.
            pub fn fields(&self) -> impl Iterator<Item = (&'static str, &'a RawValue)> + use<'a> {
                [$((stringify!($name), self.$name)),*].into_iter().filter_map(|(name, text)| Some((name, text?)))
            }
        }
    };
}

const OPTIONAL: bool = true;
const REQUIRED: bool = false;

fields! {
    key          Text    REQUIRED "The key."
    value        Json    REQUIRED "The value."
    encoding     Text    OPTIONAL "Present if the value is encoded as base64."
    content_type Text    OPTIONAL "The media type that the value was stored with, if it has one."
    version      Counter REQUIRED "Starts at 1 when the key is created and increases by one with \
        each update."
    revision     Counter REQUIRED "The revision of the batch that last wrote the entry. It is \
        also the entry's ETag."
    created_at   Time    REQUIRED "When the key was created."
    updated_at   Time    REQUIRED "When the key was last written."
    expires_at   Time    OPTIONAL "When the key expires, if it has a TTL."
}

impl<'a> WireEntry<'a> {
    /// Parses a JSON object and passes each unknown field to `unknown`. A field that is `null` is
    /// treated as missing, except for `value`.
    ///
    /// # Errors
    /// Fails if `text` is not a JSON object, a field occurs twice, or `unknown` rejects a field.
    pub fn parse(
        text: &'a str,
        unknown: impl FnMut(&str, &'a RawValue) -> Result<(), String>,
    ) -> serde_json::Result<Self> {
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let entry = deserializer.deserialize_map(EntryVisitor { on_unknown_field: unknown })?;
        deserializer.end().map(|()| entry)
    }
}

/// Ignores unknown fields, because newer servers may add fields to their responses.
impl<'de> Deserialize<'de> for WireEntry<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(EntryVisitor { on_unknown_field: |_: &str, _| Ok(()) })
    }
}

struct EntryVisitor<F> {
    on_unknown_field: F,
}

impl<'a, F: FnMut(&str, &'a RawValue) -> Result<(), String>> Visitor<'a> for EntryVisitor<F> {
    type Value = WireEntry<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object with a key and a value")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut texts: [Option<&RawValue>; COUNT] = [None; COUNT];
        while let Some((JsonString(name), text)) = map.next_entry()? {
            let mut slots = WireEntry::NAMES.iter().zip(&mut texts);
            let Some((known_name, slot)) = slots.find(|(known, _)| **known == name) else {
                (self.on_unknown_field)(&name, text).map_err(A::Error::custom)?;
                continue;
            };

            if slot.is_some() {
                return Err(A::Error::duplicate_field(known_name));
            }
            *slot = Some(text);
        }

        // Treat `null` as a missing field, unless the field can hold any JSON value.
        for (field, slot) in WireEntry::FIELDS.iter().zip(&mut texts) {
            slot.take_if(|text| field.field_type != FieldType::Json && text.get() == "null");
        }
        Ok(WireEntry::from_texts(texts))
    }
}
