//! Parses and validates the JSON body of a PUT request.
//!
//! Each validation error names its place in the body with a JSON pointer. A parameter `at` is that
//! pointer, such as `/items/3` in a batch, or a closure that builds the pointer only for an error.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_types::{Expiry, Key, MediaType, Value};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    entry_metadata::EntryMetadata,
    json::{self, JsonString, ObjectError},
    ttl_input::TtlInput,
};
use crate::problem::{ApiProblem, ProblemKind, ValidationErrors};

/// The JSON pointer to the whole body.
const ROOT: &str = "";

/// The hint for a client that sent a JSON document without the `value` wrapper.
const MISSING_WRAPPER_HINT: &str =
    "to store a JSON document, wrap it in {\"value\": ...} or add ?raw=true to the URL";

/// The value and expiry of a put.
#[derive(Debug)]
pub(crate) struct ParsedPutBody {
    pub(crate) value: Value,
    pub(crate) expiry: Expiry,
}

/// The common form of a body, which is parsed in a single pass. Other valid bodies, such as those
/// with a value that is not a string, are left to `parse_put_by_field`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutInput<'a> {
    #[serde(borrow)]
    value: JsonString<'a>,
    #[serde(default, deserialize_with = "json::present")]
    encoding: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    content_type: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    ttl: Option<TtlInput>,
}

/// The `value` field as it appears in the request body.
pub(crate) enum ValueLiteral<'a> {
    Text(Cow<'a, str>),
    /// The source text of any JSON value other than a string, so numbers keep their full precision.
    Json(&'a str),
}

impl<'a> ValueLiteral<'a> {
    /// Reads a `value` field of any JSON type.
    pub(crate) fn parse(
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

/// The fields that describe a value, before validation.
#[derive(Default)]
pub(crate) struct ValueInput<'a> {
    pub(crate) value: Option<ValueLiteral<'a>>,
    pub(crate) encoding: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) ttl: Option<TtlInput>,
}

impl<'a> ValueInput<'a> {
    /// Reads the fields and records an error for each one that has the wrong type.
    pub(crate) fn read(
        at: &str,
        fields: [Option<&'a RawValue>; 4],
        errors: &mut ValidationErrors,
    ) -> Self {
        let [value, encoding, content_type, ttl] = fields;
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
            ttl: ttl.and_then(|raw| TtlInput::read(raw, at, errors)),
        }
    }
}

/// Parses the JSON body of a PUT request for `key`. The body may be a whole entry, as a GET request
/// returns it.
///
/// # Errors
/// Returns 400 with a list of the validation errors.
pub(crate) fn parse_put(body: &[u8], key: &Key) -> Result<ParsedPutBody, ApiProblem> {
    let text = json::text(body)?;
    let mut errors = ValidationErrors::default();
    let (input, metadata) = match serde_json::from_str::<PutInput<'_>>(text) {
        Ok(PutInput { value, encoding, content_type, ttl }) => {
            let value = Some(ValueLiteral::Text(value.0));
            (ValueInput { value, encoding, content_type, ttl }, EntryMetadata::default())
        }
        Err(error) if json::is_syntax_error(&error) => return Err(json::syntax_problem(&error)),
        Err(_) => {
            // Deserialization stopped at the first unexpected field or type, so the rest of the
            // text may still contain a syntax error.
            json::check_syntax(text)?;
            let Some(parsed) = parse_put_by_field(text, key, &mut errors) else {
                return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors));
            };
            parsed
        }
    };

    // The fields are at the top level, so `String::new` supplies the empty pointer as `at`.
    let value = validate_value(
        input.value,
        input.encoding.as_deref(),
        input.content_type.as_deref(),
        String::new,
        &mut errors,
    );

    // Some generated clients send null for a TTL that is not set.
    let ttl = input.ttl.filter(|ttl| !matches!(ttl, TtlInput::Never));
    let expiry = metadata.expiry_for_put(ttl, String::new, &mut errors);

    match value {
        Some(value) if errors.count() == 0 => Ok(ParsedPutBody { value, expiry }),
        _ => Err(ApiProblem::with_errors(ProblemKind::BadBody, errors)),
    }
}

/// Returns whether `body` is a valid `{"value": ...}` wrapper. The caller uses this to reject JSON
/// that was sent with the form media type by mistake.
///
/// Returns `false` if the JSON also has a key, metadata or a null TTL, because clients may rely on
/// such a body being stored as a raw value.
pub(crate) fn is_put_body(body: &[u8], key: &Key) -> bool {
    if parse_put(body, key).is_err() {
        return false;
    }

    let Ok(text) = json::text(body) else { return false };
    let mut errors = ValidationErrors::default();
    let known = ["value", "encoding", "content_type", "ttl"];
    let Some([.., ttl]) = json::fields(text, ROOT, &known, &mut errors) else { return false };

    let has_null_ttl = ttl.is_some_and(|raw| raw.get() == "null");
    let has_other_fields = errors.count() > 0;
    !has_null_ttl && !has_other_fields
}

/// Validates a value and its media type, and returns the value if there are no errors. A missing
/// value has already been reported.
pub(crate) fn validate_value(
    value: Option<ValueLiteral<'_>>,
    encoding: Option<&str>,
    content_type: Option<&str>,
    at: impl Fn() -> String,
    errors: &mut ValidationErrors,
) -> Option<Value> {
    match build_value(value?, encoding, content_type) {
        Ok(value) => Some(value),
        Err(error) => {
            error.record(&at(), errors);
            None
        }
    }
}

/// Parses the body a second time, field by field, after deserialization has failed. This accepts
/// any JSON value and a whole entry, and reports every structural error. Returns `None` if the body
/// is not an object.
fn parse_put_by_field<'a>(
    text: &'a str,
    key: &Key,
    errors: &mut ValidationErrors,
) -> Option<(ValueInput<'a>, EntryMetadata)> {
    let known = ["value", "encoding", "content_type", "ttl", "key"];
    let Some((fields, metadata_fields)) =
        json::field_groups(text, ROOT, &known, &EntryMetadata::FIELDS, errors)
    else {
        errors.push(ROOT, MISSING_WRAPPER_HINT);
        return None;
    };
    let [value, encoding, content_type, ttl, body_key] = fields;

    if value.is_none() {
        errors.push("/value", format!("the field is missing; {MISSING_WRAPPER_HINT}"));
    }
    if body_key.is_some_and(|raw| !is_same_key(raw, key)) {
        errors.push(
            "/key",
            "differs from the key in the URL; to copy the entry to that key, omit this field",
        );
    }

    let metadata = EntryMetadata::read(ROOT, metadata_fields, errors);
    let input = ValueInput::read(ROOT, [value, encoding, content_type, ttl], errors);
    Some((input, metadata))
}

fn is_same_key(raw: &RawValue, key: &Key) -> bool {
    serde_json::from_str(raw.get()).is_ok_and(|JsonString(text)| text == key.as_str())
}

/// Converts the fields that describe a value into the value to store.
fn build_value(
    literal: ValueLiteral<'_>,
    encoding: Option<&str>,
    content_type: Option<&str>,
) -> Result<Value, ObjectError> {
    let media_type = content_type
        .map(MediaType::new)
        .transpose()
        .map_err(|error| ObjectError::in_field("content_type", error.to_string()))?;
    let is_json = media_type.as_ref().is_some_and(MediaType::is_json);

    let value = match literal {
        ValueLiteral::Json(text) => {
            if encoding.is_some() {
                let detail = "encoding is only allowed if the value is a string";
                return Err(ObjectError::in_field("encoding", detail));
            }
            if media_type.is_some() && !is_json {
                let detail = "must be a string unless content_type is application/json";
                return Err(ObjectError::in_field("value", detail));
            }
            Value::json(text)
        }
        ValueLiteral::Text(text) => match encoding {
            // With a JSON media type, a string is stored as a JSON string, including its quotes.
            // Serializing a string cannot fail.
            None if is_json => Value::json(&serde_json::to_string(&text).unwrap_or_default()),
            None => Value::new(owned_bytes(text), media_type),
            Some("base64") => Value::new(decode_base64(&text)?, media_type),
            Some(_) => {
                return Err(ObjectError::in_field("encoding", "must be \"base64\" or omitted"));
            }
        },
    };

    value.map_err(|reason| {
        ObjectError::in_field("value", format!("this JSON cannot be stored: {reason}"))
    })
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
