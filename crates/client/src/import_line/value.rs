//! Validates the value of a line, and preserves the exact bytes of an exported JSON document.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::Value;
use serde_json::value::RawValue;

use super::scalars::parse_string;
use crate::{
    entry::decode_value,
    raw_json::{ValueSplit, split_around_value},
};

/// Validates a value locally, because the server's error would not identify the line.
pub(super) fn check_value(value: &RawValue, encoding: Option<&str>) -> Result<(), String> {
    if !value.get().starts_with('"') {
        if encoding.is_some() {
            return Err("only a string can have an encoding".into());
        }
        return Value::json(value.get()).map(drop);
    }

    let text = parse_string(value)?;
    if encoding.is_some() {
        decode_value(text.into_owned(), encoding)?;
    }
    Ok(())
}

/// Encodes an exported document as base64 if embedding it in a request would change its bytes. That
/// is the case if it has spaces around it, or if it is a string with optional escapes. An export
/// adds no spaces, so they belong to the value. Returns `None` if the value can be sent unchanged,
/// and otherwise the quoted base64 text followed by an `encoding` field.
pub(super) fn exact_document(line: &str, value: &RawValue) -> Option<String> {
    let ValueSplit { before, value: document, after } = split_around_value(line, value)?;
    // An export writes the key, the value and the content type in this order, without spaces.
    let is_exported = before.ends_with("\",\"value\":")
        && after.starts_with(",\"content_type\":\"application/json\"");
    if !is_exported {
        return None;
    }

    let has_spaces = document.len() > value.get().len();
    (has_spaces || is_string_with_optional_escapes(document))
        .then(|| format!("\"{}\",\"encoding\":\"base64\"", STANDARD.encode(document)))
}

/// Returns whether a document is a string that JSON can also spell differently, such as `"\u0041"`
/// for `"A"`.
fn is_string_with_optional_escapes(document: &str) -> bool {
    document.starts_with('"') && (document.contains("\\u") || document.contains("\\/"))
}
