//! The entries of a raw page without their versions, revisions and creation and update times.

use kvstore_types::{Key, WireEntry};
use serde_json::value::RawValue;

use crate::{
    ClientError,
    entry::ndjson_value,
    raw_json::{parse_key, split_around_value},
};

/// The keys, values and expiry times of a page, which are enough to copy its data to another store.
/// Versions, revisions and other timestamps are omitted.
#[derive(Debug)]
pub struct RawValues<'a> {
    /// The JSON text from which the entries are borrowed.
    pub(crate) page: &'a str,
    pub(crate) entries: Vec<WireEntry<'a>>,
}

/// One item of [`RawValues`].
#[derive(Debug)]
pub struct PageValue<'a> {
    page: &'a str,
    entry: &'a WireEntry<'a>,
}

impl RawValues<'_> {
    /// Returns the number of values.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no values.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates over the values in order.
    pub fn iter(&self) -> impl Iterator<Item = PageValue<'_>> {
        self.entries.iter().map(|entry| PageValue { page: self.page, entry })
    }
}

impl<'a> PageValue<'a> {
    /// Returns all fields of the item's entry as raw JSON.
    #[must_use]
    pub const fn fields(&self) -> &WireEntry<'a> {
        self.entry
    }

    /// Returns the item's key.
    ///
    /// # Errors
    /// Fails if the key is invalid.
    pub fn key(&self) -> Result<Key, ClientError> {
        parse_key(self.entry)
    }

    /// Appends the item as a JSON object.
    pub fn write(&self, out: &mut Vec<u8>) {
        let WireEntry { key, value, encoding, content_type, expires_at, .. } = self.entry;
        out.extend_from_slice(b"{\"key\":");
        // `RawPage::values` has checked that every entry has a key.
        out.extend_from_slice(key.map_or("null", RawValue::get).as_bytes());

        if let Some(value) = value {
            out.extend_from_slice(b",\"value\":");
            // The split includes the whitespace around the value, which is part of the stored
            // bytes.
            let text =
                split_around_value(self.page, value).map_or(value.get(), |split| split.value);
            out.extend_from_slice(ndjson_value(text).as_bytes());
        }

        write_optional_field(out, b",\"encoding\":", *encoding);
        write_optional_field(out, b",\"content_type\":", *content_type);
        write_optional_field(out, b",\"expires_at\":", *expires_at);
        out.push(b'}');
    }
}

fn write_optional_field(out: &mut Vec<u8>, prefix: &[u8], raw: Option<&RawValue>) {
    if let Some(raw) = raw {
        out.extend_from_slice(prefix);
        out.extend_from_slice(raw.get().as_bytes());
    }
}
