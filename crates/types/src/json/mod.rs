//! Validation of JSON values. Values are stored verbatim and embedded in responses, so validation
//! is strict enough that no value can prevent a client from parsing a page of results.

mod shortcuts;

use std::{borrow::Cow, cell::Cell, fmt};

use foldhash::{HashSet, HashSetExt as _};
use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor},
};

use self::shortcuts::{SHORT_FIELD_BYTES, is_plain_object, is_short_integer};
use crate::limits::{JSON_DEPTH_MAX, JSON_NUMBER_CHARS_MAX};

/// Limits the estimated number of fields, because a large document may have only a few long ones.
const FIELDS_HINT_MAX: usize = 100;

/// Validates a JSON document. The error describes the construct that some clients could not parse.
pub(crate) fn check_json(text: &str) -> Result<(), String> {
    if is_short_integer(text.as_bytes()) || is_plain_object(text.as_bytes()) {
        return Ok(());
    }
    parse_strictly(text)
}

fn parse_strictly(text: &str) -> Result<(), String> {
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let has_number = &Cell::new(false);
    let fields_hint = (text.len() / SHORT_FIELD_BYTES).min(FIELDS_HINT_MAX);
    let visitor = StrictJsonVisitor { depth: 0, has_number, fields_hint };
    let checked = visitor.deserialize(&mut deserializer).and_then(|()| deserializer.end());
    checked.map_err(|error| json_error(&error))?;

    // The visitor sees only parsed numbers, so measuring their text needs a separate scan.
    if has_number.get() && longest_number(text) > JSON_NUMBER_CHARS_MAX {
        return Err(format!("a number has more than {JSON_NUMBER_CHARS_MAX} characters"));
    }
    Ok(())
}

/// Describes a JSON error without its position. The result is truncated to 160 characters, because
/// the error may quote the input.
#[must_use]
pub fn json_error(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let reason = text.rsplit_once(" at line ").map_or(&*text, |(reason, _)| reason);
    reason.chars().take(160).collect()
}

/// A JSON string. It is borrowed from the document unless it contains escape sequences.
#[derive(Deserialize)]
#[serde(transparent)]
pub struct JsonString<'a>(#[serde(borrow)] pub Cow<'a, str>);

/// Returns the length of the longest sequence of number characters outside strings. `text` must be
/// valid JSON.
fn longest_number(text: &str) -> usize {
    let mut longest = 0;
    let mut current_len = 0;

    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E' => {
                current_len += 1;
                longest = longest.max(current_len);
            }
            b'"' => {
                skip_string(&mut bytes);
                current_len = 0;
            }
            _ => current_len = 0,
        }
    }
    longest
}

/// Consumes the rest of a JSON string whose opening quote has already been consumed.
#[inline]
pub(crate) fn skip_string(bytes: &mut std::str::Bytes<'_>) {
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => return,
            b'\\' => {
                let _escaped = bytes.next();
            }
            _ => {}
        }
    }
}

/// A visitor that recursively checks a value for excessive nesting and duplicate field names.
#[derive(Clone, Copy)]
struct StrictJsonVisitor<'a> {
    depth: usize,
    has_number: &'a Cell<bool>,
    /// The expected number of fields, if the value is an object.
    fields_hint: usize,
}

impl StrictJsonVisitor<'_> {
    fn nested<E: Error>(self) -> Result<Self, E> {
        if self.depth == JSON_DEPTH_MAX {
            return Err(E::custom(format_args!(
                "it is nested more than {JSON_DEPTH_MAX} levels deep"
            )));
        }
        Ok(Self { depth: self.depth + 1, fields_hint: 0, ..self })
    }
}

impl<'de> DeserializeSeed<'de> for StrictJsonVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for StrictJsonVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        self.has_number.set(true);
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        self.has_number.set(true);
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        self.has_number.set(true);
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let nested = self.nested()?;
        while elements.next_element_seed(nested)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let nested = self.nested()?;
        let mut names = HashSet::with_capacity(self.fields_hint);

        while let Some(name) = fields.next_key::<JsonString<'de>>()? {
            let duplicate = names.replace(name.0);
            if let Some(duplicate) = duplicate {
                let truncated_name: String = duplicate.chars().take(80).collect();
                return Err(A::Error::custom(format_args!(
                    "the field {truncated_name:?} occurs twice"
                )));
            }
            fields.next_value_seed(nested)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;

    #[test]
    fn shortcuts_agree_with_the_parser_after_any_two_edits() {
        let edits = |text: &str| {
            let mut edited = Vec::new();
            for at in 0..=text.len() {
                for new in ["", "\"", "\\", "{", "}", ",", ":", "a", "0", "\n", " "] {
                    edited.push([&text[..at], new, &text[at..]].concat());
                    edited.push([&text[..at], new, text.get(at + 1..).unwrap_or("")].concat());
                }
            }
            edited
        };
        for valid in [r#"{"a":"1","":""}"#, "10"] {
            for text in edits(valid).iter().flat_map(|text| edits(text)) {
                assert_eq!(check_json(&text), parse_strictly(&text), "{text:?}");
            }
        }
    }

    #[test]
    fn rejects_json_that_some_clients_cannot_parse() {
        let deep = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        for text in [
            " {\"a\": 1.10, \"b\": [null, true, \"\\u00e9\\\"9\"]} ",
            "-0",
            "\"x\"",
            "1e308",
            &deep(64),
            &"9".repeat(100),
        ] {
            assert_eq!(
                Value::json(text).expect(text).bytes,
                text.as_bytes(),
                "the document must be stored verbatim"
            );
        }
        for (text, expected) in [
            ("", "EOF"),
            ("{\"a\": 1,}", "trailing"),
            ("1 2", "trailing"),
            ("{\"a\":{\"b\":1,\"\\u0062\":2}}", "occurs twice"),
            ("[\"\\ud800x\"]", "escape"),
            ("1e999", "number"),
            ("NaN", "expected"),
            (&deep(65), "levels"),
            (&format!("[{}]", "9".repeat(101)), "100 characters"),
        ] {
            let error = Value::json(text).expect_err(text);
            assert!(error.contains(expected), "{text:.40} failed with: {error}");
        }
    }
}
