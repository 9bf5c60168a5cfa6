//! The complete entries of a raw page, as the JSON text that the server sent.

use kvstore_types::{Key, WireEntry};
use serde_json::value::RawValue;

use crate::{
    ClientError,
    entry::ndjson_value,
    raw_json::{ValueSplit, parse, parse_key, split_around_value},
};

/// The entries of a raw page.
#[derive(Debug, Clone)]
pub struct RawEntries<'a>(pub(crate) Vec<&'a RawValue>);

/// An entry of a raw page, as the JSON text from the response.
#[derive(Debug, Clone, Copy)]
pub struct PageEntry<'a> {
    json: &'a str,
}

impl<'a> RawEntries<'a> {
    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entries in order.
    pub fn iter(&self) -> impl Iterator<Item = PageEntry<'a>> {
        self.0.iter().map(|raw| PageEntry { json: raw.get() })
    }
}

impl<'a> PageEntry<'a> {
    /// Returns the complete entry as the server sent it. A JSON value in it may contain line
    /// breaks.
    #[must_use]
    pub const fn json(&self) -> &'a str {
        self.json
    }

    /// Appends the complete entry as a single line. A value with line breaks is encoded as base64.
    pub fn write(&self, out: &mut Vec<u8>) {
        let Some(ValueSplit { before, value, after }) = self.split_if_multiline() else {
            out.extend_from_slice(self.json.as_bytes());
            return;
        };

        out.extend_from_slice(before.as_bytes());
        out.extend_from_slice(ndjson_value(value).as_bytes());
        out.extend_from_slice(after.as_bytes());
    }

    /// Returns the entry's fields as raw JSON.
    ///
    /// # Errors
    /// Fails if the JSON is not a valid entry.
    pub fn fields(&self) -> Result<WireEntry<'a>, ClientError> {
        parse(self.json)
    }

    /// Returns the entry's key.
    ///
    /// # Errors
    /// Fails if the JSON is not a valid entry.
    pub fn key(&self) -> Result<Key, ClientError> {
        parse_key(&self.fields()?)
    }

    /// Splits the entry around its value if the entry contains a line break. JSON that is not an
    /// entry with a value is not split, because [`Self::write`] cannot return an error.
    fn split_if_multiline(&self) -> Option<ValueSplit<'a>> {
        if !self.json.contains(['\n', '\r']) {
            return None;
        }

        split_around_value(self.json, self.fields().ok()?.value?)
    }
}
