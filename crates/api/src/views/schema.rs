//! `GET /kv-store/schema/` serves the OpenAPI document as JSON or YAML.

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

/// The document as YAML. It is converted on a temporary thread, so that the stack and heap memory
/// used for the conversion are released when the thread exits.
static YAML: LazyLock<String> = LazyLock::new(|| {
    let converter = thread::Builder::new().name("document".to_owned()).spawn(|| json_to_yaml(JSON));
    converter.ok().and_then(|thread| thread.join().ok()?).unwrap_or_default()
});

/// Converts JSON to YAML. It parses into a YAML value because that type keeps the order of keys,
/// whereas `serde_json::Value` sorts them.
pub(crate) fn json_to_yaml(json: &[u8]) -> Option<String> {
    let document: yaml_serde::Value = serde_json::from_slice(json).ok()?;
    yaml_serde::to_string(&document).ok()
}

/// Get the OpenAPI document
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
    let query = Query::parse(request.uri().query(), &[])?;
    let yaml =
        ["application/yaml", "application/x-yaml", "text/yaml", "application/vnd.oai.openapi"]
            .into_iter()
            .filter_map(|name| name.split_once('/'))
            .any(|(kind, subtype)| accept::prefers(request.headers(), kind, subtype));
    let mut response = if yaml && !query.requests_json {
        headers::uncacheable(StatusCode::OK, "application/yaml", YAML.as_bytes())
    } else {
        headers::uncacheable(StatusCode::OK, "application/json", JSON)
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}
