//! Parses the `Content-Type`, `Idempotency-Key`, `Prefer`, `KV-Import` and `KV-Undo` request headers.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use kvstore_service::WriteSource;
use kvstore_types::{IdempotencyKey, MediaType};

use crate::problem::{ApiProblem, ProblemKind, sentence};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The Python and JavaScript clients end a media type with this parameter if bytes would otherwise
/// be read as text. It is stored with the media type, but a raw read does not return it.
pub(crate) const BYTES_PARAMETER: &str = "; kvstore=bytes";

/// The declared media type of a request body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BodyType {
    /// `application/json`.
    Json,
    /// `application/octet-stream`, or no `Content-Type` header.
    Bytes,
    /// `application/x-www-form-urlencoded`, which curl sends by default.
    Form,
    /// Any other media type, exactly as it was sent.
    Other(MediaType),
}

impl BodyType {
    /// Returns whether this is an `Other` type whose media type, without its parameters, ends with
    /// `suffix`.
    pub(crate) fn ends_with(&self, suffix: &str) -> bool {
        matches!(self, Self::Other(media_type) if essence_of(media_type.as_str()).ends_with(suffix))
    }
}

/// Returns where the values of a batch or an append come from.
///
/// # Errors
/// Fails if `KV-Import` has an unknown value.
pub(crate) fn write_source(headers: &HeaderMap) -> Result<WriteSource, ApiProblem> {
    if headers.get("kv-undo").is_some_and(|value| value == "true") {
        return Ok(WriteSource::Undo);
    }

    match headers.get("kv-import").map(HeaderValue::as_bytes) {
        None => Ok(WriteSource::Application),
        Some(b"file") => Ok(WriteSource::Import),
        Some(b"redis") => Ok(WriteSource::RedisImport),
        Some(_) => {
            Err(ApiProblem::new(ProblemKind::BadRequest, "KV-Import must be file or redis."))
        }
    }
}

/// Returns the media type in lowercase and without its parameters.
pub(crate) fn essence_of(media_type: &str) -> String {
    media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Returns the media type of the request body.
///
/// # Errors
/// Fails if the body has a content encoding or a `Content-Range`, or if `Content-Type` is repeated
/// or cannot be stored.
pub(crate) fn body_type(headers: &HeaderMap) -> Result<BodyType, ApiProblem> {
    reject_encoded_or_partial_body(headers)?;

    let mut types = headers.get_all(header::CONTENT_TYPE).into_iter();
    let Some(first) = types.next() else { return Ok(BodyType::Bytes) };
    if types.next().is_some() {
        return Err(ApiProblem::new(
            ProblemKind::MediaType,
            "The Content-Type header is repeated.",
        ));
    }

    // The placeholder is not a valid media type, so a header that is not ASCII is rejected below.
    let text = first.to_str().unwrap_or("?").trim();
    let is_marked = text.ends_with(BYTES_PARAMETER);
    match &*essence_of(text) {
        "" | "application/octet-stream" if !is_marked => Ok(BodyType::Bytes),
        "application/x-www-form-urlencoded" if !is_marked => Ok(BodyType::Form),
        MediaType::JSON => Ok(BodyType::Json),
        _ => MediaType::new(text)
            .map(BodyType::Other)
            .map_err(|error| ApiProblem::new(ProblemKind::MediaType, sentence(&error.to_string()))),
    }
}

fn reject_encoded_or_partial_body(headers: &HeaderMap) -> Result<(), ApiProblem> {
    if let Some(coding) = headers.get(header::CONTENT_ENCODING)
        && !coding.as_bytes().eq_ignore_ascii_case(b"identity")
    {
        let problem = ApiProblem::new(
            ProblemKind::MediaType,
            "Content-Encoding is not supported. Send the body unencoded.",
        );
        return Err(problem.header(header::ACCEPT_ENCODING, HeaderValue::from_static("identity")));
    }

    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(ApiProblem::new(
            ProblemKind::BadRequest,
            "Content-Range is not supported. Send the entire value.",
        ));
    }
    Ok(())
}

/// Checks that the body may be parsed as JSON.
///
/// # Errors
/// Fails if `Content-Type` declares a different format.
pub(crate) fn expect_json(headers: &HeaderMap) -> Result<(), ApiProblem> {
    let is_accepted = match body_type(headers)? {
        // curl sends the form type by default.
        BodyType::Json | BodyType::Form => true,
        // A missing header is accepted, but an explicit `application/octet-stream` is not.
        BodyType::Bytes => !headers.contains_key(header::CONTENT_TYPE),
        other @ BodyType::Other(_) => other.ends_with("+json"),
    };
    if is_accepted {
        return Ok(());
    }

    Err(ApiProblem::new(
        ProblemKind::MediaType,
        "This operation requires JSON. Send Content-Type: application/json.",
    ))
}

/// Returns the idempotency key of a write, if it has one.
///
/// # Errors
/// Fails if the header is invalid or repeated.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, ApiProblem> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).into_iter();
    let Some(first) = keys.next() else { return Ok(None) };
    if keys.next().is_some() {
        return Err(ApiProblem::new(
            ProblemKind::BadRequest,
            "The Idempotency-Key header is repeated.",
        ));
    }

    parse_idempotency_key(first.as_bytes()).map(Some)
}

/// Parses the value of an `Idempotency-Key` header.
pub(crate) fn parse_idempotency_key(value: &[u8]) -> Result<IdempotencyKey, ApiProblem> {
    // A value that is not UTF-8 is rejected in the same way as an empty key.
    IdempotencyKey::new(str::from_utf8(value).unwrap_or_default())
        .map_err(|error| ApiProblem::new(ProblemKind::BadRequest, sentence(&error.to_string())))
}

/// Returns whether the client sent `Prefer: return=minimal`. If a preference is repeated, the first
/// occurrence applies (RFC 7240, 2).
pub(crate) fn prefers_minimal(headers: &HeaderMap) -> bool {
    for header in headers.get_all("prefer") {
        let Ok(preferences) = header.to_str() else { continue };
        for preference in preferences.split(',') {
            let without_parameters = preference.split(';').next().unwrap_or_default();
            let (name, value) =
                without_parameters.split_once('=').unwrap_or((without_parameters, ""));
            if name.trim().eq_ignore_ascii_case("return") {
                return value.trim().trim_matches('"').eq_ignore_ascii_case("minimal");
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_of_two_preferences_applies() {
        for (prefer, minimal) in [
            ("return=minimal", true),
            ("respond-async, Return=\"minimal\"; x=1", true),
            ("return=minimal, return=representation", true),
            ("return=representation, return=minimal", false),
            ("minimal", false),
        ] {
            let headers = HeaderMap::from_iter([(
                HeaderName::from_static("prefer"),
                prefer.parse().unwrap(),
            )]);
            assert_eq!(prefers_minimal(&headers), minimal, "Prefer: {prefer}");
        }
    }
}
