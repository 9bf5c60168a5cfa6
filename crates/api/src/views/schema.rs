//! `GET /kv-store/schema/` serves the OpenAPI document as JSON or YAML.

mod simplified;
mod unions;

use std::{sync::LazyLock, thread};

use axum_core::extract::Request;
use http::{HeaderValue, StatusCode, header};

#[cfg(test)]
use crate::serializers::schemas;
use crate::{
    problem::ApiProblem,
    request::{accept, query::Query},
    response::{Response, headers},
    state::RequestContext,
};

/// The document that `make reference` generates from the handlers.
const JSON: &[u8] = include_bytes!("../../openapi.json");
/// The media types with which a client can request YAML.
const YAML_MEDIA_TYPES: [&str; 4] =
    ["application/yaml", "application/x-yaml", "text/yaml", "application/vnd.oai.openapi"];

static YAML: LazyLock<String> = LazyLock::new(|| convert(|| json_to_yaml(JSON)));
static SIMPLIFIED_JSON: LazyLock<Vec<u8>> =
    LazyLock::new(|| convert(|| simplified::simplify(JSON)));
static SIMPLIFIED_YAML: LazyLock<String> =
    LazyLock::new(|| convert(|| json_to_yaml(&SIMPLIFIED_JSON)));

/// Converts JSON to YAML. It parses into a YAML value because that type keeps the order of keys,
/// whereas `serde_json::Value` sorts them.
pub(crate) fn json_to_yaml(json: &[u8]) -> Option<String> {
    let document: yaml_serde::Value = serde_json::from_slice(json).ok()?;
    yaml_serde::to_string(&document).ok()
}

/// Get the OpenAPI document
///
/// To generate a C# or Java client, add `?simplified=true` to the URL. The simplified document
/// describes the same operations without unions, which those generators handle badly.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/schema/",
    tag = "documents",
    security(()),
    responses(
        (status = 200, description = "This API description in the OpenAPI 3.1 format", headers(("Vary")), content(
            (schemas::AnyObject = "application/json", examples(
                ("json" = (summary = "The start of the document", value = json!({ "openapi": "3.1.0", "info": { "title": "kvstore" } }))),
            )),
            (String = "application/yaml", examples(
                ("yaml" = (summary = "The start of the document", value = json!("openapi: 3.1.0\ninfo:\n  title: kvstore\n"))),
            )),
        )),
    ),
))]
pub(crate) async fn schema(
    _: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let query = Query::parse(request.uri().query(), &["simplified"])?;
    let is_simplified = query.flag("simplified")?;
    let prefers_yaml = YAML_MEDIA_TYPES
        .into_iter()
        .filter_map(|name| name.split_once('/'))
        .any(|(kind, subtype)| accept::prefers(request.headers(), kind, subtype));

    let mut response = if prefers_yaml && !query.requests_json {
        let body = if is_simplified { SIMPLIFIED_YAML.as_bytes() } else { YAML.as_bytes() };
        headers::uncacheable(StatusCode::OK, "application/yaml", body)
    } else {
        let body = if is_simplified { SIMPLIFIED_JSON.as_slice() } else { JSON };
        headers::uncacheable(StatusCode::OK, "application/json", body)
    };

    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

/// Runs a conversion on a temporary thread, so that the stack and heap memory that it uses are
/// released when the thread exits.
fn convert<T: Default + Send + 'static>(conversion: fn() -> Option<T>) -> T {
    let converter = thread::Builder::new().name("document".to_owned()).spawn(conversion);
    converter.ok().and_then(|thread| thread.join().ok()?).unwrap_or_default()
}
