//! Builds the responses to writes of a single key.

use http::{HeaderValue, StatusCode, header};
use kvstore_service::PutOutcome;
use kvstore_types::{Entry, Key};

use crate::{
    problem::{ApiProblem, ProblemKind},
    request::key::{self, KV_KEY},
    response::{Response, ResponseFormat, headers},
    serializers::entry::entry_body,
};

/// Builds the response to a put. A minimal response omits the value.
pub(crate) fn put_response(result: PutOutcome, is_minimal: bool) -> Result<Response, ApiProblem> {
    match result {
        PutOutcome::Stored { entry, created, replayed } => {
            Ok(stored_response(entry, created, replayed, is_minimal))
        }
        PutOutcome::ConditionFailed(current) => Err(condition_failed(current.as_ref())),
    }
}

/// Builds the response to a successful single-key write. It contains the new entry, without the
/// value if the client prefers a minimal response.
pub(super) fn stored_response(
    mut entry: Entry,
    created: bool,
    replayed: bool,
    is_minimal: bool,
) -> Response {
    let header = entry.header;
    let location = if created { key::location(&entry.key) } else { None };
    if is_minimal {
        entry.value = None;
    }

    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = headers::kv_json(status, entry_body(entry));

    let headers = response.headers_mut();
    headers::set_entry_headers(headers, &header, ResponseFormat::Json);
    headers::set_idempotency_replayed(headers, replayed);
    headers::set_preference_applied(headers, is_minimal);
    if let Some(location) = location {
        headers.insert(header::LOCATION, location);
    }
    response
}

/// Returns the problem for a write whose precondition failed, including the key's current revision.
pub(super) fn condition_failed(current: Option<&kvstore_types::Header>) -> ApiProblem {
    match current {
        Some(header) => {
            let detail =
                format!("The precondition failed: the key has revision {}.", header.revision);
            ApiProblem::new(ProblemKind::PreconditionFailed, detail)
                .header(header::ETAG, headers::etag(header, ResponseFormat::Json))
        }
        None => ApiProblem::new(
            ProblemKind::PreconditionFailed,
            "The precondition failed: the key does not exist.",
        ),
    }
}

/// Adds the `KV-Key` header to a write's response, so that the client can detect a path that was
/// rewritten in transit.
pub(crate) fn with_key_header(
    result: Result<Response, ApiProblem>,
    key: &Key,
) -> Result<Response, ApiProblem> {
    let name = key::header_value(key).unwrap_or(HeaderValue::from_static(""));
    match result {
        Ok(mut response) => {
            response.headers_mut().insert(KV_KEY, name);
            Ok(response)
        }
        Err(problem) => Err(problem.header(KV_KEY, name)),
    }
}
