//! Request headers other than conditions: media types, idempotency keys, preferences.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use kvstore_types::{IdempotencyKey, MediaType};

use crate::problem::{Kind, Problem, sentence};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// What the body says it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BodyType {
    /// `application/json`.
    Json,
    /// None given, or `application/octet-stream`.
    Bytes,
    /// `application/x-www-form-urlencoded`, which curl sends unasked.
    Form,
    /// Anything else, as it was sent.
    Other(MediaType),
}

impl BodyType {
    /// Whether the type is this one or one that ends so, whatever its parameters.
    pub(crate) fn ends_with(&self, essence: &str) -> bool {
        matches!(self, Self::Other(media_type) if essence_of(media_type.as_str()).ends_with(essence))
    }
}

/// A media type without its parameters, in lower case.
pub(crate) fn essence_of(media_type: &str) -> String {
    media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// The body's media type.
///
/// # Errors
/// A content coding, a part of a representation, or a type that is sent twice or can't be kept.
pub(crate) fn body_type(headers: &HeaderMap) -> Result<BodyType, Problem> {
    if headers
        .get(header::CONTENT_ENCODING)
        .is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"))
    {
        let problem = Problem::new(
            Kind::MediaType,
            "Content-Encoding is not supported; send the body as it is.",
        );
        return Err(problem.header(header::ACCEPT_ENCODING, HeaderValue::from_static("identity")));
    }
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(Problem::new(
            Kind::BadRequest,
            "Content-Range is not supported; send the whole value.",
        ));
    }
    let mut types = headers.get_all(header::CONTENT_TYPE).into_iter();
    let Some(first) = types.next() else { return Ok(BodyType::Bytes) };
    if types.next().is_some() {
        return Err(Problem::new(Kind::MediaType, "Content-Type is sent twice."));
    }
    let text = first.to_str().unwrap_or("?").trim();
    Ok(match &*essence_of(text) {
        "" | "application/octet-stream" => BodyType::Bytes,
        "application/x-www-form-urlencoded" => BodyType::Form,
        MediaType::JSON => BodyType::Json,
        _ => BodyType::Other(
            MediaType::new(text)
                .map_err(|error| Problem::new(Kind::MediaType, sentence(&error.to_string())))?,
        ),
    })
}

/// Refuses a body that says it is not JSON.
///
/// # Errors
/// It says so.
pub(crate) fn expect_json(headers: &HeaderMap) -> Result<(), Problem> {
    match body_type(headers)? {
        BodyType::Json | BodyType::Form => Ok(()),
        BodyType::Bytes if !headers.contains_key(header::CONTENT_TYPE) => Ok(()),
        other if other.ends_with("+json") => Ok(()),
        _ => Err(Problem::new(
            Kind::MediaType,
            "This operation takes JSON; send Content-Type: application/json.",
        )),
    }
}

/// The idempotency key of a write.
///
/// # Errors
/// It is not one, or it is sent twice.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, Problem> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).into_iter();
    let Some(first) = keys.next() else { return Ok(None) };
    if keys.next().is_some() {
        return Err(Problem::new(Kind::BadRequest, "Idempotency-Key is sent twice."));
    }
    let key = IdempotencyKey::new(first.to_str().unwrap_or_default());
    key.map(Some).map_err(|error| Problem::new(Kind::BadRequest, sentence(&error.to_string())))
}

/// Whether the client wants a short answer (`Prefer: return=minimal`). Of two preferences of one name the first counts (RFC 7240, 2).
pub(crate) fn prefers_minimal(headers: &HeaderMap) -> bool {
    let values = headers.get_all("prefer").into_iter().filter_map(|value| value.to_str().ok());
    let mut preferences = values.flat_map(|value| value.split(',')).map(|preference| {
        let preference = preference.split(';').next().unwrap_or_default();
        preference.split_once('=').unwrap_or((preference, ""))
    });
    let wanted = preferences.find(|(name, _)| name.trim().eq_ignore_ascii_case("return"));
    wanted.is_some_and(|(_, value)| value.trim().trim_matches('"').eq_ignore_ascii_case("minimal"))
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
