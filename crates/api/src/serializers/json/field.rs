//! Parses single fields, and records each error with the JSON pointer to its field. `at` is the
//! pointer to the part of the body that is being parsed, or a closure that builds it for an error.

use std::fmt;

use kvstore_types::{Key, json_error};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::syntax::is_syntax_error;
use crate::problem::ValidationErrors;

/// The JSON pointer to the whole body.
pub(crate) const ROOT: &str = "";

/// The maximum length of a field name in a JSON pointer.
const POINTER_FIELD_CHARS_MAX: usize = 80;

/// Returns the JSON pointer (RFC 6901) to a field. A long field name is truncated.
pub(crate) fn pointer(at: &str, field: &str) -> String {
    let field: String = field.chars().take(POINTER_FIELD_CHARS_MAX).collect();
    format!("{at}/{}", field.replace('~', "~0").replace('/', "~1"))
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
pub(crate) fn optional_field<'a, T: Deserialize<'a>>(
    raw: Option<&'a RawValue>,
    at: &str,
    name: &str,
    expected: &str,
    errors: &mut ValidationErrors,
) -> Option<T> {
    field(raw?, || pointer(at, name), expected, errors)
}

/// Like [`optional_field`], but also records an error if the field is absent.
pub(crate) fn required_field<'a, T: Deserialize<'a>>(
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
pub(crate) fn validate_key(
    text: &str,
    at: impl FnOnce() -> String,
    errors: &mut ValidationErrors,
) -> Option<Key> {
    ok_or_record(Key::new(text), || pointer(&at(), "key"), errors)
}

/// Returns the value of `result`, or records its error at `at`.
pub(crate) fn ok_or_record<T>(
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

/// Deserializes a field that may be omitted but must not be null.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// A validation error in an object, before the object's position in the body is added.
pub(crate) struct ObjectError {
    /// The invalid field, or `None` if the error concerns the whole object.
    field: Option<&'static str>,
    detail: String,
}

impl ObjectError {
    pub(crate) fn new(detail: impl Into<String>) -> Self {
        Self { field: None, detail: detail.into() }
    }

    pub(crate) fn in_field(field: &'static str, detail: impl Into<String>) -> Self {
        Self { field: Some(field), detail: detail.into() }
    }

    /// Records the error for the object at `at`.
    pub(crate) fn record(self, at: &str, errors: &mut ValidationErrors) {
        match self.field {
            Some(field) => errors.push(pointer(at, field), self.detail),
            None => errors.push(at, self.detail),
        }
    }
}
