//! Builds the response that contains a raw value, or the part of it that a `Range` header selects.
//!
//! `applied` is the latest revision that this node has applied. Only a stale read reports it.

use axum_core::body::Body;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use kvstore_types::{Entry, Header, MediaType, Revision};

use crate::{
    problem::{ApiProblem, ProblemKind},
    request::{
        headers::BYTES_PARAMETER,
        range::{self, RequestedRange},
    },
    response::{Response, ResponseFormat, headers},
    time::http_date,
};

const KV_VERSION: HeaderName = HeaderName::from_static("kv-version");
/// A response header that gives the entry's revision, which clients can rely on even if a
/// compressing proxy changes or removes the ETag.
const KV_REVISION: HeaderName = HeaderName::from_static("kv-revision");
/// The substrings that identify the media types of scripts and style sheets.
const CODE_MEDIA_TYPES: [&str; 5] =
    ["javascript", "ecmascript", "jscript", "livescript", "text/css"];

/// Builds the response for a raw value, or for the part of it that the `Range` header selects.
pub(super) fn raw_range_response(
    entry: Entry,
    request_headers: &HeaderMap,
    applied: Option<Revision>,
) -> Result<Response, ApiProblem> {
    let Entry { header, media_type, value, .. } = entry;
    let value = value.unwrap_or_default();
    let length = value.len();
    let etag = headers::etag(&header, ResponseFormat::Raw);
    let modified = http_date(header.updated_at);

    match range::requested_range(request_headers, length, &etag, modified.as_ref()) {
        RequestedRange::Whole => {
            Ok(raw_response(Body::from(value), &header, media_type.as_ref(), applied))
        }
        RequestedRange::Bytes(part) => {
            let last_byte = part.end - 1;
            let content_range = format!("bytes {}-{last_byte}/{length}", part.start);
            let body = Body::from(value.slice(part));

            let mut response = raw_response(body, &header, media_type.as_ref(), applied);
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            if let Ok(content_range) = HeaderValue::try_from(content_range) {
                response.headers_mut().insert(header::CONTENT_RANGE, content_range);
            }
            Ok(response)
        }
        RequestedRange::Unsatisfiable => Err(range_not_satisfiable(length)),
    }
}

/// Builds the response for a raw value. The `sandbox` policy gives the content a unique origin and
/// prevents a browser from running scripts in it.
pub(super) fn raw_response(
    body: Body,
    entry: &Header,
    media_type: Option<&MediaType>,
    applied: Option<Revision>,
) -> Response {
    let mut response = headers::kv(StatusCode::OK, body);
    let headers = response.headers_mut();
    headers::set_entry_headers(headers, entry, ResponseFormat::Raw);
    headers::set_applied_revision(headers, applied);

    headers.insert(header::CONTENT_TYPE, safe_content_type(media_type));
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    headers.insert(headers::CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("same-site"));

    headers.insert(KV_VERSION, HeaderValue::from(entry.version));
    headers.insert(KV_REVISION, HeaderValue::from(entry.revision.0));
    if let Some(date) = http_date(entry.updated_at) {
        headers.insert(header::LAST_MODIFIED, date);
    }
    response
}

/// Returns the `Content-Type` for a raw value. Scripts and style sheets are sent as plain text, so
/// that a page on this server cannot load a stored value as code. The `sandbox` content security
/// policy does not prevent that, because it only applies to a value that is opened as a document.
fn safe_content_type(media_type: Option<&MediaType>) -> HeaderValue {
    let Some(media_type) = media_type else {
        return HeaderValue::from_static("application/octet-stream");
    };

    // Search the whole string, because browsers use a second media type if one follows a comma.
    let text = media_type.as_str().to_ascii_lowercase();
    if CODE_MEDIA_TYPES.iter().any(|name| text.contains(name)) {
        return HeaderValue::from_static("text/plain");
    }

    let stored = media_type.as_str();
    HeaderValue::from_str(stored.strip_suffix(BYTES_PARAMETER).unwrap_or(stored))
        .unwrap_or(HeaderValue::from_static("application/octet-stream"))
}

fn range_not_satisfiable(length: usize) -> ApiProblem {
    let detail =
        format!("The value has {length} bytes. Request a range that starts before its end.");
    let content_range = HeaderValue::try_from(format!("bytes */{length}"))
        .unwrap_or(HeaderValue::from_static("bytes */*"));
    ApiProblem::new(ProblemKind::RangeNotSatisfiable, detail)
        .header(header::CONTENT_RANGE, content_range)
}
