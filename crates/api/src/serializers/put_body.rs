//! Parses and validates the JSON body of a PUT request.

use kvstore_types::{Expiry, Key, Value};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    entry_metadata::EntryMetadata,
    json::{self, JsonString, ROOT},
    ttl_input::TtlInput,
    value_input::{ValueInput, ValueLiteral},
};
use crate::problem::{ApiProblem, ProblemKind, ValidationErrors};

/// The hint for a client that sent a JSON document without the `value` wrapper.
const MISSING_WRAPPER_HINT: &str =
    "to store a JSON document, wrap it in {\"value\": ...} or add ?raw=true to the URL";

/// The value and expiry of a put.
#[derive(Debug)]
pub(crate) struct ParsedPutBody {
    pub(crate) value: Value,
    pub(crate) expiry: Expiry,
}

/// The fields of a body before validation.
struct PutFields<'a> {
    value: ValueInput<'a>,
    ttl: Option<TtlInput>,
    metadata: EntryMetadata,
}

/// Parses the JSON body of a PUT request for `key`. The body may be a whole entry, as a GET request
/// returns it.
///
/// # Errors
/// Returns 400 with a list of the validation errors.
pub(crate) fn parse_put(body: &[u8], key: &Key) -> Result<ParsedPutBody, ApiProblem> {
    let text = json::text(body)?;
    let mut errors = ValidationErrors::default();
    let fields = match serde_json::from_str::<CommonPutBody<'_>>(text) {
        Ok(common) => PutFields::from(common),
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

    let value = fields.value.validate(|| ROOT.to_owned(), &mut errors);
    let ttl = match fields.ttl {
        // Some generated clients send null for a TTL that is not set.
        Some(TtlInput::Never) => None,
        ttl => ttl,
    };
    let expiry = fields.metadata.expiry_for_put(ttl, || ROOT.to_owned(), &mut errors);

    match value {
        Some(value) if errors.count() == 0 => Ok(ParsedPutBody { value, expiry }),
        _ => Err(ApiProblem::with_errors(ProblemKind::BadBody, errors)),
    }
}

/// The common form of a body, which is parsed in a single pass. Other valid bodies, such as those
/// with a value that is not a string, are left to `parse_put_by_field`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommonPutBody<'a> {
    #[serde(borrow)]
    value: JsonString<'a>,
    #[serde(default, deserialize_with = "json::present")]
    encoding: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    content_type: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    ttl: Option<TtlInput>,
}

impl<'a> From<CommonPutBody<'a>> for PutFields<'a> {
    fn from(body: CommonPutBody<'a>) -> Self {
        let CommonPutBody { value: JsonString(text), encoding, content_type, ttl } = body;
        let value = ValueInput { value: Some(ValueLiteral::Text(text)), encoding, content_type };
        Self { value, ttl, metadata: EntryMetadata::default() }
    }
}

/// Parses the body a second time, field by field, after deserialization has failed. This accepts
/// any JSON value and a whole entry, and reports every structural error. Returns `None` if the body
/// is not an object.
fn parse_put_by_field<'a>(
    text: &'a str,
    key: &Key,
    errors: &mut ValidationErrors,
) -> Option<PutFields<'a>> {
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
    let value = ValueInput::read(ROOT, [value, encoding, content_type], errors);
    let ttl = ttl.and_then(|raw| TtlInput::read(raw, ROOT, errors));
    Some(PutFields { value, ttl, metadata })
}

fn is_same_key(raw: &RawValue, key: &Key) -> bool {
    serde_json::from_str(raw.get()).is_ok_and(|JsonString(text)| text == key.as_str())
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
