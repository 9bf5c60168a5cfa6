//! Helpers that manipulate JSON as text, which preserves the order of fields and the exact digits
//! of numbers.

use std::fmt;

use kvstore_types::json_error;
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};

/// The fields of a JSON object in their original order, with unparsed values.
#[derive(Default)]
pub(crate) struct RawFields<'a>(pub(crate) Vec<(String, &'a RawValue)>);

impl<'a> RawFields<'a> {
    /// Parses an object. Returns `None` for any other input.
    pub(crate) fn parse(json: &'a str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }

    /// Returns the raw JSON value of a field. If the name is repeated, the last value applies.
    pub(crate) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().rfind(|(other, _)| other == name).map(|(_, json)| json.get())
    }
}

impl<'de> Deserialize<'de> for RawFields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for RawFields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

/// Builds a JSON object from field names and JSON-encoded values.
pub(crate) fn object<'a>(fields: impl IntoIterator<Item = (&'a str, impl AsRef<str>)>) -> String {
    let fields: Vec<_> = fields
        .into_iter()
        .map(|(name, json)| format!("{}:{}", string(name), json.as_ref()))
        .collect();
    format!("{{{}}}", fields.join(","))
}

/// Returns an object with a new JSON-encoded value in one field, or `None` for any other input.
pub(crate) fn replace_field(json: &[u8], name: &str, value: &str) -> Option<Vec<u8>> {
    let RawFields(fields) = serde_json::from_slice(json).ok()?;
    let fields = fields
        .iter()
        .map(|(other, json)| (other.as_str(), if other == name { value } else { json.get() }));
    Some(object(fields).into_bytes())
}

/// Adds a string field to the object at the end of `json`, which must already have a field.
pub(crate) fn add_field(json: &mut Vec<u8>, name: &str, text: &str) {
    // Remove the closing brace, which is written again after the new field.
    json.pop();
    json.extend_from_slice(format!(",\"{name}\":{}}}", string(text)).as_bytes());
}

/// Describes a syntax error, with the character at which the parser stopped. Returns `None` if there
/// is no such character. `format_position` receives the text that precedes the cause on the same
/// line, and returns the position to show in the message.
pub fn explain_syntax_error(
    json: &str,
    error: &serde_json::Error,
    format_position: impl Fn(&str) -> String,
) -> Option<String> {
    if !error.is_syntax() {
        return None;
    }

    // `serde_json` counts lines and columns from 1.
    let line_index = error.line().checked_sub(1)?;
    let column_index = error.column().checked_sub(1)?;
    let line = json.split('\n').nth(line_index)?;
    if let Some(explanation) = explain_non_finite_number(line, column_index, &format_position) {
        return Some(explanation);
    }

    // The parser stops just before a control character in a string, but on any other character.
    let reason = json_error(error);
    let offset = column_index + usize::from(reason.starts_with("control character"));
    let (before, rest) = line.split_at(line.floor_char_boundary(offset));
    let found = rest.chars().next()?;
    Some(format!("{reason} at {}, found {}", format_position(before), name_character(found)))
}

/// Shows an unexpected character. A byte order mark is named, because it is invisible in an editor.
pub(crate) fn name_character(character: char) -> String {
    if character == '\u{feff}' {
        return "a byte order mark (U+FEFF), as between files that were joined".to_owned();
    }
    format!("{character:?}")
}

/// Describes the word at `column_index` of `line` if it is `NaN` or an infinity, which Python
/// writes by default.
fn explain_non_finite_number(
    line: &str,
    column_index: usize,
    format_position: impl FnOnce(&str) -> String,
) -> Option<String> {
    // The parser may have stopped in the middle of a word.
    let before_word = line
        .get(..column_index)?
        .trim_end_matches(|character: char| character.is_ascii_alphabetic());
    let from_word = line.get(before_word.len()..)?;
    let word = from_word.split(|character: char| !character.is_ascii_alphabetic()).next()?;

    let is_non_finite =
        ["nan", "inf", "infinity"].iter().any(|name| word.eq_ignore_ascii_case(name));
    is_non_finite.then(|| {
        format!(
            "{word} at {} is not valid JSON; replace it with null, or put it in quotes",
            format_position(before_word)
        )
    })
}

/// Encodes a string as JSON.
pub(crate) fn string(text: &str) -> String {
    Value::from(text).to_string()
}

/// Removes line breaks and the whitespace around them from valid JSON. This is safe because JSON
/// strings cannot contain raw line breaks.
pub(crate) fn on_one_line(json: &str) -> String {
    json.split(['\n', '\r']).map(str::trim_ascii).collect()
}
