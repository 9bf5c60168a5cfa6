//! The OpenAPI schemas of a list of calls.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use super::Encoding;

/// Requests that run as if they had been sent separately.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CallsBody {
    /// The calls, which run concurrently.
    #[schema(max_items = 128)]
    calls: Vec<Call>,
}

/// One request in a list of calls.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Call {
    /// `GET`, `HEAD`, `PUT`, `PATCH`, `POST` or `DELETE`.
    #[schema(pattern = "^(GET|HEAD|PUT|PATCH|POST|DELETE)$")]
    method: String,
    /// The percent-encoded path and query, such as `/kv-store/v1/kv/user:1/`.
    path: String,
    /// The headers that the operation documents, and `Accept`, `Content-Type` and `X-Request-Id`.
    /// `Authorization`, `Host` and `Origin` come from the outer request, and are rejected here.
    #[schema(required = false)]
    headers: BTreeMap<String, String>,
    /// The JSON body itself, or a base64 string if `encoding` is set. A JSON body has the
    /// `Content-Type` `application/json` by default.
    #[schema(required = false)]
    body: serde_json::Value,
    /// Set this to send a body that is not JSON.
    #[schema(required = false)]
    encoding: Encoding,
}

/// The responses to a list of calls.
#[derive(Serialize, ToSchema)]
pub(crate) struct CallResults {
    /// One response for each call, in request order.
    responses: Vec<CallResult>,
}

/// The response that a call would have got as a separate request.
#[derive(Serialize, ToSchema)]
pub(crate) struct CallResult {
    /// The HTTP status.
    status: u16,
    /// The response headers, with their names in lowercase.
    headers: BTreeMap<String, String>,
    /// The JSON body, or a raw value as a base64 string. It is omitted if the body is empty.
    #[schema(required = false)]
    body: serde_json::Value,
    /// Present if the body is a raw value.
    #[schema(required = false)]
    encoding: Encoding,
}
