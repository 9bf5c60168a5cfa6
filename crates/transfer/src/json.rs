//! Helpers that manipulate JSON as text, which preserves the order of fields and the exact digits
//! of numbers.

use std::fmt;

use kvstore_text::StrayText;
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

    /// Returns the raw JSON value of a field.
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

/// Adds a string field to the object at the end of `json`.
pub(crate) fn add_field(json: &mut Vec<u8>, name: &str, text: &str) {
    json.pop();
    json.extend_from_slice(format!(",\"{name}\":{}}}", string(text)).as_bytes());
}

/// Describes a syntax error that is caused by stray text, or by a number such as `NaN`, which Python
/// writes by default. `format_position` receives the text that precedes the cause on the same line,
/// and returns the position to show in the message.
pub fn explain_syntax_error(
    json: &str,
    error: &serde_json::Error,
    format_position: impl FnOnce(&str) -> String,
) -> Option<String> {
    let line = json.split('\n').nth(error.line().checked_sub(1)?)?;
    let start: usize = json.split_inclusive('\n').take(error.line() - 1).map(str::len).sum();
    let (before, rest) = json.split_at_checked(start + error.column().checked_sub(1)?)?;
    if let Some(stray) = StrayText::in_json(before, rest).filter(|_| error.is_syntax()) {
        return Some(stray.message(&format_position(before.get(start..)?)));
    }
    let is_letter = |character: char| character.is_ascii_alphabetic();
    let before = line.get(..error.column().checked_sub(1)?)?.trim_end_matches(is_letter);
    let word = line.get(before.len()..)?.split(|character| !is_letter(character)).next()?;
    ["nan", "inf", "infinity"].iter().any(|name| word.eq_ignore_ascii_case(name)).then(|| {
        format!(
            "{word} at {} is not valid JSON; replace it with null, or put it in quotes",
            format_position(before)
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
