//! Escapes text for a JSON string.

use std::io::Write;

use serde::Serialize;
use serde_json::ser::Formatter;

/// Appends a JSON-escaped string without the surrounding quotes.
pub(crate) fn write_escaped(out: &mut Vec<u8>, text: &str) {
    // Most strings need no escaping, and a branch-free scan followed by a copy is much faster than
    // the serializer.
    let has_special_byte = text.bytes().fold(false, |found, byte| found | needs_escape(byte));
    if !has_special_byte {
        out.extend_from_slice(text.as_bytes());
        return;
    }

    // Serializing a string into a `Vec` cannot fail.
    let _ = text.serialize(&mut serde_json::Serializer::with_formatter(out, NoQuotes));
}

const fn needs_escape(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'"') | (byte == b'\\')
}

/// A formatter that omits the quotes around a string, so that a long string can be written in
/// segments.
struct NoQuotes;

impl Formatter for NoQuotes {
    fn begin_string<W: ?Sized + Write>(&mut self, _: &mut W) -> std::io::Result<()> {
        Ok(())
    }

    fn end_string<W: ?Sized + Write>(&mut self, _: &mut W) -> std::io::Result<()> {
        Ok(())
    }
}
