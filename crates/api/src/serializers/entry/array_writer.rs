//! Serializes a large JSON array in chunks. A chunk holds whole small elements and segments of large
//! values, so one value can span many chunks. Each entry is dropped as soon as it has been written.

use std::mem;

use kvstore_types::Entry;

use super::{
    element::{ArrayElement, PUT_CHANGE_PREFIX},
    fields::{estimated_size, write_after_value, write_before_value},
    value::{JsonValueEncoding, SEGMENT_BYTES, encoding, one_line_encoding, write_segment},
};

/// The approximate chunk size. A response up to this size is sent as a single buffer.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Writes `before`, the comma-separated elements, and `after`.
pub(super) struct ArrayWriter {
    before: Vec<u8>,
    elements: std::vec::IntoIter<ArrayElement>,
    after: Vec<u8>,
    position: Position,
}

/// How far an `ArrayWriter` has got.
enum Position {
    BeforeFirstElement,
    InLargeEntry(PartialEntry),
    AfterElement,
    Finished,
}

/// An entry whose value is partly written.
struct PartialEntry {
    entry: Entry,
    encoding: JsonValueEncoding,
    /// The offset of the next segment in the value.
    offset: usize,
}

impl ArrayWriter {
    pub(super) fn new(before: Vec<u8>, elements: Vec<ArrayElement>, after: Vec<u8>) -> Self {
        Self {
            before,
            elements: elements.into_iter(),
            after,
            position: Position::BeforeFirstElement,
        }
    }

    pub(super) const fn is_finished(&self) -> bool {
        matches!(self.position, Position::Finished)
    }

    /// Serializes the next chunk, which is empty if nothing is left.
    pub(super) fn next_chunk(&mut self) -> Vec<u8> {
        // Only the first chunk finds any text in `before`.
        let mut out = mem::take(&mut self.before);
        // The last step usually writes past `CHUNK_BYTES`.
        out.reserve(CHUNK_BYTES + CHUNK_BYTES / 4);

        while out.len() < CHUNK_BYTES && !self.is_finished() {
            self.position = match mem::replace(&mut self.position, Position::Finished) {
                Position::BeforeFirstElement => self.start_next_element(&mut out, b""),
                Position::InLargeEntry(partial) => continue_large_entry(&mut out, partial),
                Position::AfterElement => self.start_next_element(&mut out, b","),
                Position::Finished => Position::Finished,
            };
        }
        out
    }

    /// Writes a small element or the start of a large one. After the last element, writes `after`.
    fn start_next_element(&mut self, out: &mut Vec<u8>, separator: &[u8]) -> Position {
        let Some(element) = self.elements.next() else {
            out.extend_from_slice(&mem::take(&mut self.after));
            return Position::Finished;
        };

        out.extend_from_slice(separator);
        match element {
            ArrayElement::Entry(entry) if is_large(&entry) => {
                start_large_entry(out, b"{", entry, encoding)
            }
            ArrayElement::OneLineEntry(entry) if is_large(&entry) => {
                start_large_entry(out, b"{", entry, one_line_encoding)
            }
            ArrayElement::Put(entry) if is_large(&entry) => {
                start_large_entry(out, PUT_CHANGE_PREFIX, entry, encoding)
            }
            small => {
                small.write(out);
                Position::AfterElement
            }
        }
    }
}

fn is_large(entry: &Entry) -> bool {
    estimated_size(entry) > SEGMENT_BYTES
}

/// Writes `prefix` and the part of an entry that precedes its value.
fn start_large_entry(
    out: &mut Vec<u8>,
    prefix: &[u8],
    entry: Entry,
    encoding_of: fn(&Entry) -> Option<JsonValueEncoding>,
) -> Position {
    let encoding = encoding_of(&entry);
    out.extend_from_slice(prefix);
    write_before_value(out, &entry, encoding);

    // A large entry always has a value, and therefore an encoding.
    let Some(encoding) = encoding else { return Position::AfterElement };
    Position::InLargeEntry(PartialEntry { entry, encoding, offset: 0 })
}

/// Writes the next segment of an entry's value, and finishes the entry after its last segment.
fn continue_large_entry(out: &mut Vec<u8>, mut partial: PartialEntry) -> Position {
    let value = partial.entry.value.as_deref().unwrap_or_default();
    partial.offset = write_segment(out, value, partial.encoding, partial.offset);
    if partial.offset < value.len() {
        return Position::InLargeEntry(partial);
    }

    write_after_value(out, &partial.entry, Some(partial.encoding));
    Position::AfterElement
}
