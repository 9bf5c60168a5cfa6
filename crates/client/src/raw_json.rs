//! Parses raw pages and their entries without copying their JSON text.

use kvstore_types::{JsonString, Key, WireEntry};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::ClientError;

/// JSON text that has been split around one of its values.
pub(crate) struct ValueSplit<'a> {
    pub(crate) before: &'a str,
    /// The value, including the whitespace around it.
    pub(crate) value: &'a str,
    pub(crate) after: &'a str,
}

/// Splits `json` into the text before `value`, the value, and the text after it. Whitespace around
/// the value counts as part of it, because the server adds no whitespace itself.
///
/// `value` must be borrowed from `json`, because its address determines its position.
pub(crate) fn split_around_value<'a>(json: &'a str, value: &RawValue) -> Option<ValueSplit<'a>> {
    let start = value.get().as_ptr().addr().checked_sub(json.as_ptr().addr())?;
    let end = start + value.get().len();

    let before = json.get(..start)?.trim_ascii_end();
    let after = json.get(end..)?.trim_ascii_start();
    let value = json.get(before.len()..json.len() - after.len())?;
    Some(ValueSplit { before, value, after })
}

pub(crate) fn parse_key(entry: &WireEntry<'_>) -> Result<Key, ClientError> {
    // A missing key is parsed as `null`, which fails because it is not a string.
    let JsonString(name) = parse(entry.key.map_or("null", RawValue::get))?;
    Key::new(&name).map_err(|error| ClientError::BadAnswer(error.to_string()))
}

pub(crate) fn utf8(body: &[u8]) -> Result<&str, ClientError> {
    std::str::from_utf8(body)
        .map_err(|_| ClientError::BadAnswer("the body is not valid UTF-8".into()))
}

pub(crate) fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, ClientError> {
    serde_json::from_str(text)
        .map_err(|error| ClientError::BadAnswer(format!("the body cannot be parsed: {error}")))
}
