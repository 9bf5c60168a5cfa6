//! Deserialization of values: the body of a put, from JSON to domain types.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_types::{Expiry, MediaType, Value};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    json::{self, Text},
    ttl_input::TtlInput,
};
use crate::problem::{Kind, Problem, ValidationErrors};

/// What whoever sends a document wants to know.
const MISSING_WRAPPER_HINT: &str =
    "to store a document as it is, put it into {\"value\": ...} or add ?raw=true to the URL";

/// A put's value, and when it expires.
#[derive(Debug)]
pub(crate) struct PutBody {
    pub(crate) value: Value,
    pub(crate) expiry: Expiry,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutInput<'a> {
    #[serde(borrow)]
    value: Text<'a>,
    #[serde(default, deserialize_with = "json::present")]
    encoding: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    content_type: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    ttl: Option<TtlInput>,
}

/// A value as the body has it.
pub(crate) enum ValueLiteral<'a> {
    Text(Cow<'a, str>),
    /// Anything but a string, with every digit.
    Json(&'a str),
}

impl<'a> ValueLiteral<'a> {
    /// Reads a member, of whatever type.
    pub(crate) fn parse(
        raw: &'a RawValue,
        at: impl FnOnce() -> String,
        errors: &mut ValidationErrors,
    ) -> Option<Self> {
        if !raw.get().starts_with('"') {
            return Some(Self::Json(raw.get()));
        }
        json::field(raw, at, "a string", errors).map(|Text(text)| Self::Text(text))
    }
}

/// The members that tell of a value, before their rules are checked.
#[derive(Default)]
pub(crate) struct ValueInput<'a> {
    pub(crate) value: Option<ValueLiteral<'a>>,
    pub(crate) encoding: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) ttl: Option<TtlInput>,
}

impl<'a> ValueInput<'a> {
    /// Reads the members one by one, noting each that has another type than it must.
    pub(crate) fn read(
        at: &str,
        fields: [Option<&'a RawValue>; 4],
        errors: &mut ValidationErrors,
    ) -> Self {
        let [value, encoding, content_type, ttl] = fields;
        Self {
            value: value
                .and_then(|raw| ValueLiteral::parse(raw, || json::pointer(at, "value"), errors)),
            encoding: encoding.and_then(|raw| {
                json::field(raw, || json::pointer(at, "encoding"), "\"base64\"", errors)
            }),
            content_type: content_type.and_then(|raw| {
                json::field(raw, || json::pointer(at, "content_type"), "a media type", errors)
            }),
            ttl: ttl.and_then(|raw| TtlInput::read(raw, at, errors)),
        }
    }
}

/// Parses the body of a put.
///
/// # Errors
/// 400 with each fault.
pub(crate) fn parse_put(body: &[u8]) -> Result<PutBody, Problem> {
    let text = json::text(body)?;
    let mut errors = ValidationErrors::default();
    let input = match serde_json::from_str::<PutInput<'_>>(text) {
        Ok(PutInput { value, encoding, content_type, ttl }) => {
            ValueInput { value: Some(ValueLiteral::Text(value.0)), encoding, content_type, ttl }
        }
        Err(error) if json::is_syntax_error(&error) => return Err(json::syntax_problem(&error)),
        Err(_) => {
            json::check_syntax(text)?;
            let Some(fields) =
                json::fields(text, "", &["value", "encoding", "content_type", "ttl"], &mut errors)
            else {
                errors.push("", MISSING_WRAPPER_HINT);
                return Err(Problem::with_errors(Kind::BadBody, errors));
            };
            if fields[0].is_none() {
                errors.push("/value", format!("the member is missing; {MISSING_WRAPPER_HINT}"));
            }
            ValueInput::read("", fields, &mut errors)
        }
    };
    let value = validate_value(
        input.value,
        input.encoding.as_deref(),
        input.content_type.as_deref(),
        String::new,
        &mut errors,
    );
    let expiry = TtlInput::expiry_for_put(input.ttl, String::new, &mut errors);
    match value {
        Some(value) if errors.count() == 0 => Ok(PutBody { value, expiry }),
        _ => Err(Problem::with_errors(Kind::BadBody, errors)),
    }
}

/// A value with its type, if it breaks no rule. One that is missing was noted already.
pub(crate) fn validate_value(
    value: Option<ValueLiteral<'_>>,
    encoding: Option<&str>,
    content_type: Option<&str>,
    at: impl Fn() -> String,
    errors: &mut ValidationErrors,
) -> Option<Value> {
    let value = value?;
    let media_type = content_type.map(MediaType::new).transpose();
    let media_type = media_type
        .map_err(|error| errors.push(json::pointer(&at(), "content_type"), error.to_string()))
        .ok()?;
    let is_json = media_type.as_ref().is_some_and(MediaType::is_json);
    let add_error = |errors: &mut ValidationErrors, field: &str, detail: String| {
        errors.push(json::pointer(&at(), field), detail)
    };
    let checked = |errors: &mut ValidationErrors, value: Result<Value, String>| {
        value
            .map_err(|reason| {
                add_error(errors, "value", format!("it is JSON that can't be kept: {reason}"))
            })
            .ok()
    };
    let bytes = match (value, encoding) {
        (ValueLiteral::Json(_), Some(_)) => {
            add_error(errors, "encoding", "only a string has an encoding".to_owned());
            return None;
        }
        (ValueLiteral::Json(text), None) if is_json || media_type.is_none() => {
            return checked(errors, Value::json(text));
        }
        (ValueLiteral::Json(_), None) => {
            add_error(
                errors,
                "value",
                "it must be a string, or the content_type application/json".to_owned(),
            );
            return None;
        }
        // A string among JSON values.
        (ValueLiteral::Text(text), None) if is_json => {
            return checked(errors, Value::json(&serde_json::to_string(&text).unwrap_or_default()));
        }
        // Copied, since a slice of the body would keep all of it in memory as long as the value is kept.
        (ValueLiteral::Text(Cow::Borrowed(text)), None) => Bytes::copy_from_slice(text.as_bytes()),
        (ValueLiteral::Text(Cow::Owned(text)), None) => Bytes::from(text.into_bytes()),
        (ValueLiteral::Text(text), Some("base64")) => match STANDARD.decode(text.as_bytes()) {
            Ok(decoded) => Bytes::from(decoded),
            Err(error) => {
                // The library's messages end with a full stop, ours as parts of a sentence do not.
                add_error(
                    errors,
                    "value",
                    format!("it is not base64: {}", error.to_string().trim_end_matches('.')),
                );
                return None;
            }
        },
        (ValueLiteral::Text(_), Some(_)) => {
            add_error(errors, "encoding", "it must be \"base64\", or left out".to_owned());
            return None;
        }
    };
    checked(errors, Value::new(bytes, media_type))
}
