//! Helpers for strict JSON parsing. Syntax errors are reported with a line and column, and
//! structural errors with a JSON pointer. In all serializers, a parameter named `at` is the JSON
//! pointer to the part of the body that is being parsed.
//!
//! A body is normally parsed once, into a typed struct. Only if that fails is it parsed again,
//! field by field, to collect all errors.

use std::fmt;

pub(crate) use kvstore_types::JsonString;
use kvstore_types::json_error;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, MapAccess, SeqAccess, Visitor},
};
use serde_json::{error::Category, value::RawValue};

use crate::problem::{ApiProblem, ProblemKind, ValidationErrors};

/// Returns the body as a string.
///
/// # Errors
/// Fails if the body is not valid UTF-8.
pub(crate) fn text(body: &[u8]) -> Result<&str, ApiProblem> {
    std::str::from_utf8(body).map_err(|error| {
        let before = body.get(..error.valid_up_to()).unwrap_or_default();
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;

        ApiProblem::new(
            ProblemKind::BadJson,
            format!("The body is not valid UTF-8 at line {line} column {column}."),
        )
    })
}

/// Checks that `text` is a single JSON value.
///
/// # Errors
/// Returns the syntax error with its line and column.
pub(crate) fn check_syntax(text: &str) -> Result<(), ApiProblem> {
    serde_json::from_str::<&RawValue>(text).map(|_| ()).map_err(|error| syntax_problem(&error))
}

/// Converts a `serde_json` syntax error into a problem.
pub(crate) fn syntax_problem(error: &serde_json::Error) -> ApiProblem {
    let (line, column) = (error.line(), error.column());
    ApiProblem::new(
        ProblemKind::BadJson,
        format!(
            "The body is not valid JSON: {} at line {line} column {column}.",
            json_error(error)
        ),
    )
}

/// Returns whether the error is caused by malformed JSON rather than by an unexpected structure.
pub(crate) fn is_syntax_error(error: &serde_json::Error) -> bool {
    matches!(error.classify(), Category::Syntax | Category::Eof)
}

/// Deserializes a field that may be omitted but must not be null.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// Returns the raw fields of an object in the order of `known`. Records an error for each unknown
/// or duplicate field, or if `raw` is not an object.
pub(crate) fn fields<'a, const N: usize>(
    raw: &'a str,
    at: &str,
    known: &[&'static str; N],
    errors: &mut ValidationErrors,
) -> Option<RawFields<'a, N>> {
    field_groups(raw, at, known, &[], errors).map(|(fields, [])| fields)
}

/// The raw value of each known field of an object, if it is present.
type RawFields<'a, const N: usize> = [Option<&'a RawValue>; N];

/// Like [`fields`], for an object with two groups of fields that are read separately.
pub(crate) fn field_groups<'a, const N: usize, const M: usize>(
    raw: &'a str,
    at: &str,
    known: &[&'static str; N],
    also_known: &[&'static str; M],
    errors: &mut ValidationErrors,
) -> Option<(RawFields<'a, N>, RawFields<'a, M>)> {
    if !raw.trim_start().starts_with('{') {
        errors.push(at, "must be a JSON object");
        return None;
    }

    let mut deserializer = serde_json::Deserializer::from_str(raw);
    let seed = FieldsVisitor { at, known, also_known, errors: &mut *errors };
    match seed.deserialize(&mut deserializer) {
        Ok(fields) => Some(fields),
        Err(error) => {
            errors.push(at, json_error(&error));
            None
        }
    }
}

struct FieldsVisitor<'f, const N: usize, const M: usize> {
    at: &'f str,
    known: &'f [&'static str; N],
    also_known: &'f [&'static str; M],
    errors: &'f mut ValidationErrors,
}

impl<'de, const N: usize, const M: usize> DeserializeSeed<'de> for FieldsVisitor<'_, N, M> {
    type Value = (RawFields<'de, N>, RawFields<'de, M>);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de, const N: usize, const M: usize> Visitor<'de> for FieldsVisitor<'_, N, M> {
    type Value = (RawFields<'de, N>, RawFields<'de, M>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut found, mut also_found) = ([None; N], [None; M]);
        let names = || self.known.iter().chain(self.also_known).copied();
        while let Some(JsonString(name)) = map.next_key()? {
            let raw = map.next_value::<&RawValue>()?;
            let slots = found.iter_mut().chain(&mut also_found);
            match names().zip(slots).find(|(known, _)| *known == name) {
                Some((_, slot @ None)) => *slot = Some(raw),
                Some((_, Some(_))) => self.errors.push(pointer(self.at, &name), "duplicate field"),
                None => {
                    let supported = names().collect::<Vec<_>>().join(", ");
                    self.errors.push(
                        pointer(self.at, &name),
                        format!("unknown field; the supported fields are {supported}"),
                    );
                }
            }
        }

        Ok((found, also_found))
    }
}

/// Returns the JSON pointer (RFC 6901) to a field. The field name is truncated to 80 characters.
pub(crate) fn pointer(at: &str, field: &str) -> String {
    let field: String = field.chars().take(80).collect();
    format!("{at}/{}", field.replace('~', "~0").replace('/', "~1"))
}

/// Returns the raw elements of the required top-level array `name`. `too_long` builds the error
/// message if there are more than `max` elements.
pub(crate) fn elements<'a>(
    raw: Option<&'a RawValue>,
    name: &str,
    max: usize,
    too_long: impl FnOnce(usize) -> String,
    errors: &mut ValidationErrors,
) -> Option<Vec<&'a RawValue>> {
    let detail = match raw.map(|raw| array(raw.get(), max)) {
        Some(Some((elements, count))) if count <= max => return Some(elements),
        Some(Some((_, count))) => too_long(count),
        Some(None) => "must be an array".into(),
        None => "the field is missing".into(),
    };
    errors.push(pointer("", name), detail);
    None
}

/// Returns the first `max` raw elements of an array and its length, or `None` for any other value.
pub(crate) fn array(text: &str, max: usize) -> Option<(Vec<&RawValue>, usize)> {
    serde_json::Deserializer::from_str(text).deserialize_seq(ElementsVisitor { max }).ok()
}

/// A visitor that counts all elements of an array but stores at most `max`.
struct ElementsVisitor {
    max: usize,
}

impl<'de> Visitor<'de> for ElementsVisitor {
    type Value = (Vec<&'de RawValue>, usize);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let (mut kept, mut count) = (Vec::new(), 0);
        while let Some(raw) = sequence.next_element::<&RawValue>()? {
            kept.extend((count < self.max).then_some(raw));
            count += 1;
        }
        Ok((kept, count))
    }
}

/// Returns all fields of an object in their order, or `None` unless each value is a string.
pub(crate) fn string_fields(text: &str) -> Option<Vec<(JsonString<'_>, JsonString<'_>)>> {
    serde_json::Deserializer::from_str(text).deserialize_map(StringFieldsVisitor).ok()
}

struct StringFieldsVisitor;

impl<'de> Visitor<'de> for StringFieldsVisitor {
    type Value = Vec<(JsonString<'de>, JsonString<'de>)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

/// Parses a field as `T`, or records an error that describes the expected type.
pub(crate) fn field<'a, T: Deserialize<'a>>(
    raw: &'a RawValue,
    at: impl FnOnce() -> String,
    expected: &str,
    errors: &mut ValidationErrors,
) -> Option<T> {
    match serde_json::from_str(raw.get()) {
        Ok(value) => Some(value),
        Err(error) => {
            let detail = if is_syntax_error(&error) {
                json_error(&error)
            } else {
                format!("must be {expected}")
            };
            errors.push(at(), detail);
            None
        }
    }
}
