//! The elements of the JSON arrays in responses.

use kvstore_types::Entry;

use super::{
    fields::{estimated_size, write_entry, write_fields},
    value::{encoding, one_line_encoding},
};

/// The start of an entry in the change feed.
pub(super) const PUT_CHANGE_PREFIX: &[u8] = b"{\"type\":\"put\",";

/// An element of a JSON array in a response.
pub(crate) enum ArrayElement {
    Entry(Entry),
    /// An entry whose JSON must not contain a line break.
    OneLineEntry(Entry),
    /// An entry in the change feed.
    Put(Entry),
    /// A key that was not found.
    Null,
    /// A short, already serialized JSON value.
    Json(Vec<u8>),
}

impl ArrayElement {
    pub(super) fn estimated_size(&self) -> usize {
        match self {
            Self::Entry(entry) | Self::OneLineEntry(entry) | Self::Put(entry) => {
                estimated_size(entry)
            }
            Self::Null => "null,".len(),
            Self::Json(text) => text.len() + 1,
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Entry(entry) => write_entry(out, entry),
            Self::OneLineEntry(entry) => {
                out.push(b'{');
                write_fields(out, entry, one_line_encoding(entry));
            }
            Self::Put(entry) => {
                out.extend_from_slice(PUT_CHANGE_PREFIX);
                write_fields(out, entry, encoding(entry));
            }
            Self::Null => out.extend_from_slice(b"null"),
            Self::Json(text) => out.extend_from_slice(text),
        }
    }
}
