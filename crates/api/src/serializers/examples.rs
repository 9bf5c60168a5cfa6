//! Helpers that build the OpenAPI examples. Each example is defined with its handler, and both the
//! browser test and this crate's tests compare the examples with real responses.
#![cfg(test)]

use kvstore_types::{Entry, Header, Key, Revision, Timestamp};
use serde_json::Value;

use super::entry::write_entry;

/// Returns an entry with a string value.
pub(crate) fn entry(key: &str, value: &str, version: u64, revision: u64) -> Value {
    // 2026-11-22T21:00:00Z
    let created_at = Timestamp::from_micros(1_795_381_200_000_000);
    let updated_at = if version == 1 { created_at } else { created_at.plus_seconds(300) };
    let header = Header {
        version,
        revision: Revision(revision),
        created_at,
        updated_at,
        expires_at: None,
        value_len: 0,
    };

    let mut out = Vec::new();
    if let Ok(key) = Key::new(key) {
        write_entry(&mut out, &Entry::new(key, header, value.to_owned().into()));
    }
    serde_json::from_slice(&out).unwrap_or_default()
}

/// Returns an entry with a JSON value.
pub(crate) fn json_entry(key: &str, value: impl Into<Value>, version: u64, revision: u64) -> Value {
    let entry = entry(key, "", version, revision);
    let entry = with_field(entry, "content_type", "application/json");
    with_field(entry, "value", value)
}

/// Returns an entry as it is listed with `keys_only`.
pub(crate) fn listed(key: &str, revision: u64) -> Value {
    let mut entry = entry(key, "", 1, revision);
    if let Some(fields) = entry.as_object_mut() {
        fields.remove("value");
    }
    entry
}

/// Adds a field to a JSON object.
pub(crate) fn with_field(mut object: Value, name: &str, value: impl Into<Value>) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(name.to_owned(), value.into());
    }
    object
}

/// Returns the first lines of an HTML page.
pub(crate) fn html_page(title: &str) -> String {
    format!("<!doctype html>\n<html lang=\"en\">\n<head>\n<title>{title}</title>\n…")
}
