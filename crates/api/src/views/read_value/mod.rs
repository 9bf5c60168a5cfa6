//! `GET` and `HEAD` on `/kv/<key>/` return an entry as JSON or as its raw value.
//!
//! `applied` is the latest revision that this node has applied. Only a stale read reports it.

mod raw;

use axum_core::{body::Body, extract::Request};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use kvstore_service::{ReadValueResult, ServiceError};
use kvstore_types::{
    CollectionKind, Consistency, Entry, Header, Key, MediaType, Projection, Revision,
};

use self::raw::{raw_range_response, raw_response};
use super::write_response::condition_failed;
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind},
    request::{
        accept,
        conditions::{self, PreconditionOutcome},
        key,
        query::{Query, bad_query},
    },
    response::{Response, ResponseFormat, headers, unknown_length::UnknownLengthBody},
    serializers::entry::{entry_body, is_paged_collection},
    state::RequestContext,
};

/// Read a value
///
/// Returns the entry as JSON by default. With `?raw=true` or `Accept: application/octet-stream`,
/// the response is the raw value with its stored media type. The raw value is also returned if it
/// is an image, audio or video whose type `Accept` prefers to JSON.
///
/// A Redis hash is returned without its expired fields. Until the server has deleted them, the
/// response has no ETag and is never 304, and `If-Range` selects the whole value.
///
/// A large collection has no raw value, so a raw read of it gets 409 `wrong-type`. Its JSON has an
/// `elements_url`, from which you can read the elements.
///
/// Raw values support `Range` requests, which return status 206. That status is not listed below
/// because a second success status would change the return types of generated clients.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/kv/{key}/",
    tag = "values",
    params(parameters::KeyInPath, parameters::ReadOptions, parameters::ReadHeaders),
    responses(
        (status = 200, description = "The entry", body = schemas::Entry, examples(
            ("a_text" = (summary = "A string", value = json!(examples::entry("user:1", "Ada", 1, 42)))),
            ("a_document" = (summary = "JSON", value = json!(examples::json_entry("user:2", serde_json::json!({ "name": "Ada", "born": 1815 }), 1, 43)))),
            ("base64" = (
                summary = "Binary data",
                value = json!(examples::with_field(examples::entry("logo", "iVBORw0KGgo=", 1, 44), "encoding", "base64"))
            )),
        )),
        (status = 304, description = "The ETag in `If-None-Match` is still current, or the value \
            has not changed since `If-Modified-Since`"),
    ),
))]
pub(crate) async fn read_value(
    api: &RequestContext<'_>,
    mut request: Request,
) -> Result<Response, ApiProblem> {
    let read = ReadParameters::parse(&request)?;
    let ReadValueResult { entry, applied, omits_fields } =
        api.session.read_value(&read.key, Projection::Full, read.consistency).await?;
    let entry = entry.ok_or_else(|| not_found_as_of(applied))?;
    if omits_fields {
        ignore_cached_copy(request.headers_mut());
    }

    let header = entry.header;
    let format = read.format(&request, entry.media_type.as_ref());
    if format == ResponseFormat::Raw {
        reject_paged_collection(&entry)?;
    }
    if let Some(response) = not_modified(request.headers(), &header, format, applied)? {
        return Ok(response);
    }

    let response = match format {
        ResponseFormat::Json => entry_json_response(entry_body(entry), &header, applied),
        ResponseFormat::Raw => raw_range_response(entry, request.headers(), applied)?,
    };
    Ok(uncacheable_if(omits_fields, response))
}

/// Read a value (headers only)
#[cfg_attr(test, utoipa::path(
    head,
    path = "/kv-store/v1/kv/{key}/",
    tag = "values",
    params(parameters::KeyInPath, parameters::ReadOptions, parameters::ReadHeaders),
    responses(
        (status = 200, description = "The same headers as for GET, without a body"),
        (status = 304, description = "The ETag in `If-None-Match` is still current, or the value \
            has not changed since `If-Modified-Since`"),
    ),
))]
pub(crate) async fn head_value(
    api: &RequestContext<'_>,
    mut request: Request,
) -> Result<Response, ApiProblem> {
    let read = ReadParameters::parse(&request)?;
    let ReadValueResult { entry, applied, omits_fields } =
        api.session.read_value(&read.key, Projection::Header, read.consistency).await?;
    let Entry { header, media_type, .. } = entry.ok_or_else(|| not_found_as_of(applied))?;
    if omits_fields {
        ignore_cached_copy(request.headers_mut());
    }

    let format = read.format(&request, media_type.as_ref());
    if format == ResponseFormat::Raw && CollectionKind::of(media_type.as_ref()).is_some() {
        // Only the value shows whether a collection is paged.
        let full = api.session.read_value(&read.key, Projection::Full, read.consistency).await?;
        reject_paged_collection(&full.entry.ok_or_else(|| not_found_as_of(full.applied))?)?;
    }
    if let Some(response) = not_modified(request.headers(), &header, format, applied)? {
        return Ok(response);
    }
    if format == ResponseFormat::Json {
        let response = entry_json_response(Body::new(UnknownLengthBody), &header, applied);
        return Ok(uncacheable_if(omits_fields, response));
    }

    let mut response =
        raw_response(Body::new(UnknownLengthBody), &header, media_type.as_ref(), applied);
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(header.value_len));
    Ok(uncacheable_if(omits_fields, response))
}

/// Builds the JSON response to an unconditional read.
pub(crate) fn unconditional_read_response(
    read: Result<ReadValueResult, ServiceError>,
) -> Result<Response, ApiProblem> {
    let ReadValueResult { entry, applied, omits_fields } = read?;
    let entry = entry.ok_or_else(|| not_found_as_of(applied))?;
    let header = entry.header;
    Ok(uncacheable_if(omits_fields, entry_json_response(entry_body(entry), &header, applied)))
}

/// Prevents a raw read from returning the head of a paged collection as if it were the value.
fn reject_paged_collection(entry: &Entry) -> Result<(), ApiProblem> {
    if is_paged_collection(entry) {
        return Err(ApiProblem::new(
            ProblemKind::WrongType,
            "The key holds a large collection, which has no single value. Read its elements from \
             /kv-store/v1/elements/ or with a Redis command.",
        ));
    }
    Ok(())
}

/// Removes the headers with which a client refers to its own copy of a value. That copy may have
/// the current revision, and still contain fields that have expired since.
fn ignore_cached_copy(headers: &mut HeaderMap) {
    headers.remove(header::IF_NONE_MATCH);
    headers.remove(header::IF_MODIFIED_SINCE);

    let validators = [header::IF_RANGE, header::IF_MATCH, header::IF_UNMODIFIED_SINCE];
    if validators.iter().any(|name| headers.contains_key(name)) {
        headers.remove(header::RANGE);
    }
}

/// The revision does not identify a hash that omits expired fields, so such a hash has no ETag.
fn uncacheable_if(omits_fields: bool, mut response: Response) -> Response {
    if omits_fields {
        response.headers_mut().remove(header::ETAG);
        headers::no_store(response.headers_mut());
    }
    response
}

/// The parsed parameters of a read request.
struct ReadParameters {
    key: Key,
    /// The format selected by the query, which takes precedence over `Accept`.
    format: Option<ResponseFormat>,
    consistency: Consistency,
}

impl ReadParameters {
    fn parse(request: &Request) -> Result<Self, ApiProblem> {
        let (key, query) = key::key_and_query(request.uri(), &["raw", "consistency"])?;
        let format = if query.flag("raw")? {
            Some(ResponseFormat::Raw)
        } else if query.get("raw") == Some("false") || query.requests_json {
            Some(ResponseFormat::Json)
        } else {
            None
        };
        Ok(Self { key, format, consistency: consistency(&query)? })
    }

    /// Returns the response format for a value with the media type `stored`.
    fn format(&self, request: &Request, stored: Option<&MediaType>) -> ResponseFormat {
        self.format.unwrap_or_else(|| accept::negotiate_format(request.headers(), stored))
    }
}

/// Parses the `consistency` parameter.
pub(super) fn consistency(query: &Query<'_>) -> Result<Consistency, ApiProblem> {
    match query.get("consistency") {
        None | Some("linearizable") => Ok(Consistency::Linearizable),
        Some("stale") => Ok(Consistency::Stale),
        Some(_) => Err(bad_query("consistency must be linearizable or stale.".to_owned())),
    }
}

/// Returns a 304 response if the client already has the current version.
///
/// # Errors
/// Returns 412 if a precondition fails.
fn not_modified(
    headers: &HeaderMap,
    entry: &Header,
    format: ResponseFormat,
    applied: Option<Revision>,
) -> Result<Option<Response>, ApiProblem> {
    let outcome =
        conditions::evaluate_read(headers, || headers::etag(entry, format), Some(entry.updated_at));
    match outcome {
        PreconditionOutcome::Passed => return Ok(None),
        PreconditionOutcome::Failed => return Err(condition_failed(Some(entry))),
        PreconditionOutcome::NotModified => {}
    }

    let mut response = headers::kv(StatusCode::NOT_MODIFIED, Body::empty());
    headers::set_entry_headers(response.headers_mut(), entry, format);
    headers::set_applied_revision(response.headers_mut(), applied);
    Ok(Some(response))
}

fn entry_json_response(body: Body, entry: &Header, applied: Option<Revision>) -> Response {
    let mut response = headers::kv_json(StatusCode::OK, body);
    headers::set_entry_headers(response.headers_mut(), entry, ResponseFormat::Json);
    headers::set_applied_revision(response.headers_mut(), applied);
    response
}

/// Returns the problem for a key that does not exist.
pub(super) fn not_found() -> ApiProblem {
    ApiProblem::new(ProblemKind::KeyNotFound, "The key does not exist, or it has expired.")
}

/// Like [`not_found`], but a stale read also reports the revision that this node has applied.
fn not_found_as_of(applied: Option<Revision>) -> ApiProblem {
    match applied {
        None => not_found(),
        Some(revision) => not_found()
            .header(HeaderName::from_static("kv-applied-revision"), HeaderValue::from(revision.0)),
    }
}
