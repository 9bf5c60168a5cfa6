//! Encodes a value for JSON, one *segment* at a time, so that a large value can be streamed.

use base64::{Engine, engine::general_purpose::STANDARD};
use kvstore_types::{Entry, MediaType};

use super::escape::write_escaped;

/// The number of value bytes that are encoded at a time. It is a multiple of three so that base64
/// segments can be joined without padding.
pub(crate) const SEGMENT_BYTES: usize = 48 << 10;

/// The representation of a value in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JsonValueEncoding {
    Text,
    Base64,
    /// The value is a JSON document and is embedded unchanged.
    Json,
}

/// Returns the encoding for an entry's value, or `None` if the value was not read.
pub(super) fn encoding(entry: &Entry) -> Option<JsonValueEncoding> {
    let value = entry.value.as_deref()?;
    let is_json = entry.media_type.as_ref().is_some_and(MediaType::is_json);
    Some(match std::str::from_utf8(value) {
        Err(_) => JsonValueEncoding::Base64,
        Ok(text) if is_json && !text.is_empty() => JsonValueEncoding::Json,
        Ok(_) => JsonValueEncoding::Text,
    })
}

/// Like [`encoding`], but uses base64 for a JSON document that contains a line break.
pub(super) fn one_line_encoding(entry: &Entry) -> Option<JsonValueEncoding> {
    let value = entry.value.as_deref()?;
    match encoding(entry)? {
        JsonValueEncoding::Json if value.contains(&b'\n') || value.contains(&b'\r') => {
            Some(JsonValueEncoding::Base64)
        }
        other => Some(other),
    }
}

/// Appends the segment of `value` that starts at `from`, and returns the offset of the next
/// segment.
pub(super) fn write_segment(
    out: &mut Vec<u8>,
    value: &[u8],
    encoding: JsonValueEncoding,
    from: usize,
) -> usize {
    // `from` is 0 or a previous result of this function, so it is never past the end.
    let rest = value.get(from..).unwrap_or_default();
    let segment = first_segment(rest, encoding);

    match encoding {
        // A text value is valid UTF-8, and its segments end at character boundaries.
        JsonValueEncoding::Text => {
            write_escaped(out, std::str::from_utf8(segment).unwrap_or_default())
        }
        JsonValueEncoding::Base64 => write_base64(out, segment),
        JsonValueEncoding::Json => out.extend_from_slice(segment),
    }

    from + segment.len()
}

/// Returns the leading bytes of `rest` that are encoded next.
fn first_segment(rest: &[u8], encoding: JsonValueEncoding) -> &[u8] {
    let mut length = SEGMENT_BYTES;
    if encoding == JsonValueEncoding::Text {
        // Do not split a character. UTF-8 continuation bytes match 10xxxxxx.
        while rest.get(length).is_some_and(|byte| byte & 0xc0 == 0x80) {
            length -= 1;
        }
    }

    // The last segment may be shorter.
    rest.get(..length).unwrap_or(rest)
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);

    // The added space has exactly the encoded size, so neither step can fail.
    let space = out.get_mut(start..).unwrap_or_default();
    let written = STANDARD.encode_slice(bytes, space).unwrap_or(0);
    out.truncate(start + written);
}
