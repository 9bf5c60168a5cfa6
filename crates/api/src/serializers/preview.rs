//! Serializes an entry with `size` and `preview` fields instead of its value.

use base64::{Engine, engine::general_purpose::STANDARD};
use kvstore_types::Entry;

use super::entry::{ArrayElement, write_entry, write_escaped};

/// Serializes an entry whose value is either a prefix of the stored value or missing.
pub(crate) fn preview_element(mut entry: Entry) -> ArrayElement {
    let prefix = entry.value.take();
    let mut out = Vec::new();
    write_entry(&mut out, &entry);

    // Remove the closing brace so that more fields can be appended.
    out.pop();
    out.extend_from_slice(format!(",\"size\":{}", entry.header.value_len).as_bytes());

    if let Some(prefix) = prefix {
        out.extend_from_slice(b",\"preview\":\"");
        if let Some(text) = text(&prefix, entry.header.value_len) {
            write_escaped(&mut out, text);
        } else {
            out.extend_from_slice(STANDARD.encode(&prefix).as_bytes());
            out.extend_from_slice(b"\",\"encoding\":\"base64");
        }
        out.push(b'"');
    }

    out.push(b'}');
    ArrayElement::Json(out)
}

/// Returns the prefix of a `size`-byte value as text, dropping a final character that was
/// truncated. Returns `None` if the value is binary.
fn text(prefix: &[u8], size: u64) -> Option<&str> {
    let text = match std::str::from_utf8(prefix) {
        Ok(text) => text,
        Err(error) => {
            let ends_inside_character = error.error_len().is_none();
            let is_truncated = (prefix.len() as u64) < size;
            if !(ends_inside_character && is_truncated) {
                return None;
            }
            std::str::from_utf8(prefix.get(..error.valid_up_to())?).ok()?
        }
    };

    let is_printable =
        text.bytes().all(|byte| byte >= b' ' || matches!(byte, b'\t' | b'\n' | b'\r'));
    is_printable.then_some(text)
}
