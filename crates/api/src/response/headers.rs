//! Builds responses and sets their ETag, caching and revision headers.

use axum_core::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use kvstore_types::{Header, Revision};

use super::{Response, ResponseFormat};

/// Controls which sites may embed a response.
pub(crate) const CROSS_ORIGIN_RESOURCE_POLICY: HeaderName =
    HeaderName::from_static("cross-origin-resource-policy");

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
const KV_APPLIED_REVISION: HeaderName = HeaderName::from_static("kv-applied-revision");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
pub(crate) const IDEMPOTENCY_REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// Creates a response for a key-value operation. It has `no-cache` because the data may change at
/// any time.
pub(crate) fn kv(status: StatusCode, body: Body) -> Response {
    let mut headers = HeaderMap::with_capacity(8);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));

    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// Creates a JSON response for a key-value operation.
pub(crate) fn kv_json(status: StatusCode, body: Body) -> Response {
    let mut response = kv(status, body);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

/// Creates an uncacheable response for an operation that does not read or write keys.
pub(crate) fn uncacheable(
    status: StatusCode,
    media: &'static str,
    bytes: impl Into<Bytes>,
) -> Response {
    let mut response = Response::new(Body::from(bytes.into()));
    *response.status_mut() = status;

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Creates a `204 No Content` response.
pub(crate) fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;

    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns the ETag of an entry. It depends on the format, because two representations must not
/// share a strong ETag.
pub(crate) fn etag(header: &Header, format: ResponseFormat) -> HeaderValue {
    use std::io::Write;

    let mut text = Vec::with_capacity(24);
    // Writing to a `Vec` cannot fail.
    let _ = match format {
        ResponseFormat::Json => write!(text, "\"{}\"", header.revision),
        ResponseFormat::Raw => write!(text, "\"{}-raw\"", header.revision),
    };

    // The conversion cannot fail, because the text consists of visible ASCII characters.
    HeaderValue::from_maybe_shared(Bytes::from(text)).unwrap_or(HeaderValue::from_static("\"\""))
}

/// Sets the ETag and caching headers for an entry.
pub(crate) fn set_entry_headers(headers: &mut HeaderMap, entry: &Header, format: ResponseFormat) {
    headers.insert(header::ETAG, etag(entry, format));
    if entry.expires_at.is_some() {
        no_store(headers);
    }
}

/// Disables caching. Entries that expire need this because caches do not know their TTL.
pub(crate) fn no_store(headers: &mut HeaderMap) {
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Sets `KV-Applied-Revision`, which shows how current a stale read is.
pub(crate) fn set_applied_revision(headers: &mut HeaderMap, revision: Option<Revision>) {
    if let Some(revision) = revision {
        headers.insert(KV_APPLIED_REVISION, HeaderValue::from(revision.0));
    }
}

/// Sets `Preference-Applied` if the response is minimal (RFC 7240).
pub(crate) fn set_preference_applied(headers: &mut HeaderMap, minimal: bool) {
    if minimal {
        headers.insert(PREFERENCE_APPLIED, HeaderValue::from_static("return=minimal"));
    }
}

/// Sets `Idempotency-Replayed` if the response is a replay.
pub(crate) fn set_idempotency_replayed(headers: &mut HeaderMap, replayed: bool) {
    if replayed {
        headers.insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
    }
}
