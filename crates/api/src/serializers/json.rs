//! Helpers for strict JSON parsing. Syntax errors are reported with a line and column, and
//! structural errors with a JSON pointer. In all serializers, a parameter named `at` is the JSON
//! pointer to the part of the body that is being parsed.
//!
//! A body is normally parsed once, into a typed struct. Only if that fails is it parsed again,
//! field by field, to collect all errors.

use std::fmt;

pub(crate) use kvstore_types::JsonString;
use kvstore_types::{BatchError, Key, json_error, limits::BATCH_ITEMS_MAX};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, MapAccess, SeqAccess, Visitor},
};
use serde_json::{error::Category, value::RawValue};

use crate::problem::{ApiProblem, ProblemKind, ValidationErrors};

/// The maximum length of a field name in a JSON pointer.
const POINTER_FIELD_CHARS_MAX: usize = 80;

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
    let detail = format!(
        "The body is not valid JSON: {} at line {} column {}.",
        json_error(error),
        error.line(),
        error.column()
    );
    ApiProblem::new(ProblemKind::BadJson, detail)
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

impl<const N: usize, const M: usize> FieldsVisitor<'_, N, M> {
    /// Returns the names of the fields in both groups.
    fn names(&self) -> impl Iterator<Item = &'static str> {
        self.known.iter().chain(self.also_known).copied()
    }

    fn reject_unknown(&mut self, name: &str) {
        let supported = self.names().collect::<Vec<_>>().join(", ");
        let detail = format!("unknown field; the supported fields are {supported}");
        self.errors.push(pointer(self.at, name), detail);
    }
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

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = [None; N];
        let mut also_found = [None; M];

        while let Some(JsonString(name)) = map.next_key()? {
            let raw = map.next_value::<&RawValue>()?;
            let slots = found.iter_mut().chain(&mut also_found);
            let Some((_, slot)) = self.names().zip(slots).find(|(known, _)| *known == name) else {
                self.reject_unknown(&name);
                continue;
            };

            if slot.is_some() {
                self.errors.push(pointer(self.at, &name), "duplicate field");
            } else {
                *slot = Some(raw);
            }
        }

        Ok((found, also_found))
    }
}

/// Returns the JSON pointer (RFC 6901) to a field. A long field name is truncated.
pub(crate) fn pointer(at: &str, field: &str) -> String {
    let field: String = field.chars().take(POINTER_FIELD_CHARS_MAX).collect();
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
    let Some(raw) = raw else {
        errors.push(pointer("", name), "the field is missing");
        return None;
    };

    let Some(ArrayPrefix { elements, total }) = array(raw.get(), max) else {
        errors.push(pointer("", name), "must be an array");
        return None;
    };
    if total > max {
        errors.push(pointer("", name), too_long(total));
        return None;
    }

    Some(elements)
}

/// Returns the raw elements of the array `items` in the body of a batch or a restore.
pub(super) fn batch_items<'a>(
    raw: Option<&'a RawValue>,
    errors: &mut ValidationErrors,
) -> Option<Vec<&'a RawValue>> {
    elements(
        raw,
        "items",
        BATCH_ITEMS_MAX,
        |items| BatchError::TooLong { items }.to_string(),
        errors,
    )
}

/// The first raw elements of an array.
pub(crate) struct ArrayPrefix<'a> {
    pub(crate) elements: Vec<&'a RawValue>,
    /// The length of the whole array.
    pub(crate) total: usize,
}

/// Returns the first `max` raw elements of an array and its length, or `None` for any other value.
pub(crate) fn array(text: &str, max: usize) -> Option<ArrayPrefix<'_>> {
    serde_json::Deserializer::from_str(text).deserialize_seq(ElementsVisitor { max }).ok()
}

/// A visitor that counts all elements of an array but stores at most `max`.
struct ElementsVisitor {
    max: usize,
}

impl<'de> Visitor<'de> for ElementsVisitor {
    type Value = ArrayPrefix<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        let mut total = 0;
        while let Some(raw) = sequence.next_element::<&RawValue>()? {
            if total < self.max {
                elements.push(raw);
            }
            total += 1;
        }

        Ok(ArrayPrefix { elements, total })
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

/// Like [`field`], for the field `name` of the object at `at`. The field may be absent.
pub(super) fn optional_field<'a, T: Deserialize<'a>>(
    raw: Option<&'a RawValue>,
    at: &str,
    name: &str,
    expected: &str,
    errors: &mut ValidationErrors,
) -> Option<T> {
    field(raw?, || pointer(at, name), expected, errors)
}

/// Like [`optional_field`], but also records an error if the field is absent.
pub(super) fn required_field<'a, T: Deserialize<'a>>(
    raw: Option<&'a RawValue>,
    at: &str,
    name: &str,
    expected: &str,
    errors: &mut ValidationErrors,
) -> Option<T> {
    if raw.is_none() {
        errors.push(pointer(at, name), "the field is missing");
    }
    optional_field(raw, at, name, expected, errors)
}

/// Validates the field `key` of the object at `at`.
pub(super) fn validate_key(
    text: &str,
    at: impl FnOnce() -> String,
    errors: &mut ValidationErrors,
) -> Option<Key> {
    ok_or_record(Key::new(text), || pointer(&at(), "key"), errors)
}

/// Returns the value of `result`, or records its error at `at`.
pub(super) fn ok_or_record<T>(
    result: Result<T, impl fmt::Display>,
    at: impl FnOnce() -> String,
    errors: &mut ValidationErrors,
) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) => {
            errors.push(at(), error.to_string());
            None
        }
    }
}

/// A validation error in an object, before the object's position in the body is added.
pub(super) struct ObjectError {
    /// The invalid field, or `None` if the error concerns the whole object.
    field: Option<&'static str>,
    detail: String,
}

impl ObjectError {
    pub(super) fn new(detail: impl Into<String>) -> Self {
        Self { field: None, detail: detail.into() }
    }

    pub(super) fn in_field(field: &'static str, detail: impl Into<String>) -> Self {
        Self { field: Some(field), detail: detail.into() }
    }

    /// Records the error for the object at `at`.
    pub(super) fn record(self, at: &str, errors: &mut ValidationErrors) {
        match self.field {
            Some(field) => errors.push(pointer(at, field), self.detail),
            None => errors.push(at, self.detail),
        }
    }
}
