//! Reads the fields `value`, `encoding` and `content_type` of a put, a batch item or a restore item,
//! and converts them into the value to store.
//!
//! `at` is the JSON pointer to the object with these fields, such as `/items/3`, or a closure that
//! builds the pointer only for an error.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_types::{MediaType, Value};
use serde_json::value::RawValue;

use super::json::{self, JsonString, ObjectError};
use crate::problem::ValidationErrors;

/// The fields that describe a value, before validation.
pub(crate) struct ValueInput<'a> {
    pub(crate) value: Option<ValueLiteral<'a>>,
    pub(crate) encoding: Option<String>,
    pub(crate) content_type: Option<String>,
}

/// The `value` field as it appears in the request body.
pub(crate) enum ValueLiteral<'a> {
    Text(Cow<'a, str>),
    /// The source text of any JSON value other than a string, so numbers keep their full precision.
    Json(&'a str),
}

impl<'a> ValueInput<'a> {
    /// Reads the fields and records an error for each one that has the wrong type.
    pub(crate) fn read(
        at: &str,
        fields: [Option<&'a RawValue>; 3],
        errors: &mut ValidationErrors,
    ) -> Self {
        let [value, encoding, content_type] = fields;
        Self {
            value: value
                .and_then(|raw| ValueLiteral::parse(raw, || json::pointer(at, "value"), errors)),
            encoding: json::optional_field(encoding, at, "encoding", "\"base64\"", errors),
            content_type: json::optional_field(
                content_type,
                at,
                "content_type",
                "a media type",
                errors,
            ),
        }
    }

    /// Returns the value if it is valid. A missing value has already been reported.
    pub(crate) fn validate(
        self,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Option<Value> {
        match build_value(self.value?, self.encoding.as_deref(), self.content_type.as_deref()) {
            Ok(value) => Some(value),
            Err(error) => {
                error.record(&at(), errors);
                None
            }
        }
    }
}

impl<'a> ValueLiteral<'a> {
    /// Reads a `value` field of any JSON type.
    fn parse(
        raw: &'a RawValue,
        at: impl FnOnce() -> String,
        errors: &mut ValidationErrors,
    ) -> Option<Self> {
        if !raw.get().starts_with('"') {
            return Some(Self::Json(raw.get()));
        }
        json::field(raw, at, "a string", errors).map(|JsonString(text)| Self::Text(text))
    }
}

fn build_value(
    literal: ValueLiteral<'_>,
    encoding: Option<&str>,
    content_type: Option<&str>,
) -> Result<Value, ObjectError> {
    let media_type = content_type
        .map(MediaType::new)
        .transpose()
        .map_err(|error| ObjectError::in_field("content_type", error.to_string()))?;

    match literal {
        ValueLiteral::Json(text) => value_from_json(text, encoding, media_type),
        ValueLiteral::Text(text) => value_from_string(text, encoding, media_type),
    }
}

fn value_from_json(
    text: &str,
    encoding: Option<&str>,
    media_type: Option<MediaType>,
) -> Result<Value, ObjectError> {
    if encoding.is_some() {
        let detail = "encoding is only allowed if the value is a string";
        return Err(ObjectError::in_field("encoding", detail));
    }
    if media_type.is_some_and(|media_type| !media_type.is_json()) {
        let detail = "must be a string unless content_type is application/json";
        return Err(ObjectError::in_field("value", detail));
    }

    Value::json(text).map_err(unstorable_json)
}

fn value_from_string(
    text: Cow<'_, str>,
    encoding: Option<&str>,
    media_type: Option<MediaType>,
) -> Result<Value, ObjectError> {
    let is_json = media_type.as_ref().is_some_and(MediaType::is_json);
    let value = match encoding {
        // With a JSON media type, a string is stored as a JSON string, including its quotes.
        // Serializing a string cannot fail.
        None if is_json => Value::json(&serde_json::to_string(&text).unwrap_or_default()),
        None => Value::new(owned_bytes(text), media_type),
        Some("base64") => Value::new(decode_base64(&text)?, media_type),
        Some(_) => return Err(ObjectError::in_field("encoding", "must be \"base64\" or omitted")),
    };
    value.map_err(unstorable_json)
}

fn owned_bytes(text: Cow<'_, str>) -> Bytes {
    match text {
        // Copy the bytes, because a slice would keep the entire request body in memory for as long
        // as the value exists.
        Cow::Borrowed(text) => Bytes::copy_from_slice(text.as_bytes()),
        Cow::Owned(text) => Bytes::from(text.into_bytes()),
    }
}

fn decode_base64(text: &str) -> Result<Bytes, ObjectError> {
    STANDARD.decode(text).map(Bytes::from).map_err(|error| {
        // Remove the library's final period because this message is inserted into a sentence.
        let detail = format!("invalid base64: {}", error.to_string().trim_end_matches('.'));
        ObjectError::in_field("value", detail)
    })
}

fn unstorable_json(reason: String) -> ObjectError {
    ObjectError::in_field("value", format!("this JSON cannot be stored: {reason}"))
}
