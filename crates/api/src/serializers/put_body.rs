//! Deserialization of values: the body of a put, from JSON to domain types.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_types::{Expiry, MediaType, Value};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    given_ttl::GivenTtl,
    json::{self, Text},
};
use crate::problem::{Faults, Kind, Problem};

/// What whoever sends a document wants to know.
const NOT_WRAPPED: &str =
    "to store a document as it is, put it into {\"value\": ...} or add ?raw=true to the URL";

/// A put's value, and when it expires.
#[derive(Debug)]
pub(crate) struct PutBody {
    pub(crate) value: Value,
    pub(crate) expiry: Expiry,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutIn<'a> {
    #[serde(borrow)]
    value: Text<'a>,
    #[serde(default, deserialize_with = "json::present")]
    encoding: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    content_type: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    ttl: Option<GivenTtl>,
}

/// A value as the body has it.
pub(crate) enum Given<'a> {
    Text(Cow<'a, str>),
    /// Anything but a string, with every digit.
    Json(&'a str),
}

impl<'a> Given<'a> {
    /// Reads a member, of whatever type.
    pub(crate) fn of(
        raw: &'a RawValue,
        at: impl FnOnce() -> String,
        faults: &mut Faults,
    ) -> Option<Self> {
        if !raw.get().starts_with('"') {
            return Some(Self::Json(raw.get()));
        }
        json::member(raw, at, "a string", faults).map(|Text(text)| Self::Text(text))
    }
}

/// The members that tell of a value, before their rules are checked.
#[derive(Default)]
pub(crate) struct GivenValue<'a> {
    pub(crate) value: Option<Given<'a>>,
    pub(crate) encoding: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) ttl: Option<GivenTtl>,
}

impl<'a> GivenValue<'a> {
    /// Reads the members one by one, noting each that has another type than it must.
    pub(crate) fn read(at: &str, members: [Option<&'a RawValue>; 4], faults: &mut Faults) -> Self {
        let [value, encoding, content_type, ttl] = members;
        Self {
            value: value.and_then(|raw| Given::of(raw, || json::pointer(at, "value"), faults)),
            encoding: encoding.and_then(|raw| {
                json::member(raw, || json::pointer(at, "encoding"), "\"base64\"", faults)
            }),
            content_type: content_type.and_then(|raw| {
                json::member(raw, || json::pointer(at, "content_type"), "a media type", faults)
            }),
            ttl: ttl.and_then(|raw| GivenTtl::read(raw, at, faults)),
        }
    }
}

/// Parses the body of a put.
///
/// # Errors
/// 400 with each fault.
pub(crate) fn parse_put(body: &[u8]) -> Result<PutBody, Problem> {
    let text = json::text(body)?;
    let mut faults = Faults::default();
    let given = match serde_json::from_str::<PutIn<'_>>(text) {
        Ok(PutIn { value, encoding, content_type, ttl }) => {
            GivenValue { value: Some(Given::Text(value.0)), encoding, content_type, ttl }
        }
        Err(error) if json::is_syntax(&error) => return Err(json::syntax(&error)),
        Err(_) => {
            json::check_syntax(text)?;
            let Some(members) =
                json::members(text, "", &["value", "encoding", "content_type", "ttl"], &mut faults)
            else {
                faults.push("", NOT_WRAPPED);
                return Err(Problem::with_faults(Kind::BadItems, faults));
            };
            if members[0].is_none() {
                faults.push("/value", format!("the member is missing; {NOT_WRAPPED}"));
            }
            GivenValue::read("", members, &mut faults)
        }
    };
    let value = value_of(
        given.value,
        given.encoding.as_deref(),
        given.content_type.as_deref(),
        String::new,
        &mut faults,
    );
    let expiry = GivenTtl::of_value(given.ttl, String::new, &mut faults);
    match value {
        Some(value) if faults.count() == 0 => Ok(PutBody { value, expiry }),
        _ => Err(Problem::with_faults(Kind::BadItems, faults)),
    }
}

/// A value with its type, if it breaks no rule. One that is missing was noted already.
pub(crate) fn value_of(
    value: Option<Given<'_>>,
    encoding: Option<&str>,
    content_type: Option<&str>,
    at: impl Fn() -> String,
    faults: &mut Faults,
) -> Option<Value> {
    let value = value?;
    let media_type = content_type.map(MediaType::new).transpose();
    let media_type = media_type
        .map_err(|error| faults.push(json::pointer(&at(), "content_type"), error.to_string()))
        .ok()?;
    let is_json = media_type.as_ref().is_some_and(MediaType::is_json);
    let fault = |faults: &mut Faults, member: &str, detail: String| {
        faults.push(json::pointer(&at(), member), detail)
    };
    let checked = |faults: &mut Faults, value: Result<Value, String>| {
        value
            .map_err(|why| fault(faults, "value", format!("it is JSON that can't be kept: {why}")))
            .ok()
    };
    let bytes = match (value, encoding) {
        (Given::Json(_), Some(_)) => {
            fault(faults, "encoding", "only a string has an encoding".to_owned());
            return None;
        }
        (Given::Json(text), None) if is_json || media_type.is_none() => {
            return checked(faults, Value::json(text));
        }
        (Given::Json(_), None) => {
            fault(
                faults,
                "value",
                "it must be a string, or the content_type application/json".to_owned(),
            );
            return None;
        }
        // A string among JSON values.
        (Given::Text(text), None) if is_json => {
            return checked(faults, Value::json(&serde_json::to_string(&text).unwrap_or_default()));
        }
        // Copied, since a slice of the body would keep all of it in memory as long as the value is kept.
        (Given::Text(Cow::Borrowed(text)), None) => Bytes::copy_from_slice(text.as_bytes()),
        (Given::Text(Cow::Owned(text)), None) => Bytes::from(text.into_bytes()),
        (Given::Text(text), Some("base64")) => match STANDARD.decode(text.as_bytes()) {
            Ok(decoded) => Bytes::from(decoded),
            Err(error) => {
                // The library's messages end with a full stop, ours as parts of a sentence do not.
                fault(
                    faults,
                    "value",
                    format!("it is not base64: {}", error.to_string().trim_end_matches('.')),
                );
                return None;
            }
        },
        (Given::Text(_), Some(_)) => {
            fault(faults, "encoding", "it must be \"base64\", or left out".to_owned());
            return None;
        }
    };
    checked(faults, Value::new(bytes, media_type))
}
