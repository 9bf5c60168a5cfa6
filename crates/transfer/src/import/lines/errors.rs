//! Explains why a line of an import is in none of the supported formats.

use std::fmt::Display;

use serde::de::IgnoredAny;

use crate::{
    import::input::{
        NOT_UTF_8,
        binary::{UTF_16_PART, resembles_utf_16},
    },
    json::{self, RawFields},
};

/// Returns the most specific reason why a line is in none of the supported formats.
pub(super) fn explain_unknown_line(text: &[u8], item_error: &dyn Display) -> String {
    if resembles_utf_16(text) {
        UTF_16_PART.into()
    } else if str::from_utf8(text).is_err() {
        NOT_UTF_8.into()
    } else if resembles_consul(text) {
        "it resembles an entry from Consul, but has an unknown or invalid field; if the \
         file is from Consul, use --format consul"
            .into()
    } else if let Some(name) = capitalized_field(text) {
        format!(
            "it has the field {name:?}, but the fields of an entry must be in lowercase; rename \
             them, or store each row as a document with --key"
        )
    } else if is_row(text) {
        format!(
            "{item_error}; to store each row as a document, specify the key field, for example \
             --key id"
        )
    } else if let Some(cause) = syntax_error_cause(text) {
        format!("it is not a valid item: {cause}")
    } else {
        item_error.to_string()
    }
}

fn resembles_consul(text: &[u8]) -> bool {
    let Some(fields) = parse_object(text) else { return false };
    fields.get("Key").is_some() && fields.get("Flags").is_some()
}

/// Returns the name of a field that would be `key` or `value` in lowercase.
fn capitalized_field(text: &[u8]) -> Option<String> {
    let fields = parse_object(text)?;
    let mut missing = ["key", "value"].into_iter().filter(|name| fields.get(name).is_none());
    missing.find_map(|wanted| {
        let (name, _) = fields.0.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
        Some(name.clone())
    })
}

/// Returns whether the line is an object that has neither a `key` nor a `value` field.
fn is_row(text: &[u8]) -> bool {
    let Some(fields) = parse_object(text) else { return false };
    fields.get("key").is_none() && fields.get("value").is_none()
}

fn parse_object(text: &[u8]) -> Option<RawFields<'_>> {
    RawFields::parse(str::from_utf8(text).ok()?)
}

/// Describes the syntax error in a line, unless the line only ends too early.
pub(super) fn syntax_error_cause(text: &[u8]) -> Option<String> {
    let text = str::from_utf8(text).ok()?;
    let error = serde_json::from_str::<IgnoredAny>(text).err()?;

    if text.contains("}\r{") {
        return Some("its entries are separated by CR, but NDJSON needs LF or CRLF".into());
    }

    json::explain_syntax_error(text, &error, |before| match error.line() {
        1 => format!("character {}", before.chars().count() + 1),
        line => format!("line {line} of the item"),
    })
}
