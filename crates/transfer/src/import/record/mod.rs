//! One line, array item or CSV row of an import's source, in the form that the batcher accepts.

pub(super) mod append;
pub(super) mod display;
pub(super) mod field_ttls;
pub(super) mod value_size;

use kvstore_types::Key;

use self::append::AppendRequest;
use super::loss::DataLoss;

/// Stands in for the input bytes of a record that has none. It advances the offset, because a batch
/// is only sent if the offset has moved.
pub(super) const PLACEHOLDER_BYTES: &[u8] = b"?";

pub(super) struct SourceRecord<'a> {
    /// The original bytes, including the line break.
    pub(super) raw: &'a [u8],
    pub(super) parsed: ParsedLine<'a>,
}

impl<'a> SourceRecord<'a> {
    /// Creates a record for a source that is not line-based. Such a source cannot be resumed, so
    /// the original bytes are not needed. `raw` is set to the encoded item, or to a placeholder if
    /// there is no item.
    pub(super) fn from_entry(parsed: ParsedLine<'a>) -> Self {
        let raw: &[u8] = match &parsed {
            ParsedLine::Item { json, .. } => json,
            _ => PLACEHOLDER_BYTES,
        };
        Self { raw, parsed }
    }
}

pub(super) enum ParsedLine<'a> {
    Item {
        key: Key,
        json: &'a [u8],
        losses: Vec<DataLoss>,
        /// Tells the user something about an item that loses nothing.
        note: Option<&'static str>,
    },
    Expired {
        key: Key,
    },
    Append(Box<AppendRequest>),
    /// An invalid line that appends to a collection. The import always stops here.
    InvalidAppend(String),
    /// The source code of a library of Redis functions.
    Library(String),
    Blank,
    /// The line is invalid but can be fixed. The import stops here unless `--skip-invalid` is set.
    Invalid(String),
    /// The entry has a type that kvstore does not support. It is always skipped, but it affects the
    /// exit code.
    Unsupported(String),
}

impl<'a> ParsedLine<'a> {
    pub(super) const fn item(key: Key, json: &'a [u8]) -> Self {
        Self::Item { key, json, losses: Vec::new(), note: None }
    }

    /// Adds losses to an item.
    pub(super) fn with_losses(mut self, more: impl IntoIterator<Item = DataLoss>) -> Self {
        if let Self::Item { losses, .. } = &mut self {
            losses.extend(more);
        }
        self
    }

    /// Adds a note to an item, unless the item already has one.
    pub(super) fn or_note(mut self, text: Option<&'static str>) -> Self {
        if let Self::Item { note, .. } = &mut self {
            *note = note.or(text);
        }
        self
    }
}
