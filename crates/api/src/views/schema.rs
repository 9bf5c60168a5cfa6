//! `GET /kv-store/schema/` serves the OpenAPI document as JSON or YAML.

use axum_core::extract::Request;
use http::{HeaderValue, StatusCode, header};

use crate::{
    problem::ApiProblem,
    request::{accept, query::Query},
    response::{Response, headers},
    serializers::schemas,
    state::RequestContext,
};

/// Get the OpenAPI document
#[utoipa::path(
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
)]
pub(crate) async fn schema(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    let yaml =
        ["application/yaml", "application/x-yaml", "text/yaml", "application/vnd.oai.openapi"]
            .into_iter()
            .filter_map(|name| name.split_once('/'))
            .any(|(kind, subtype)| accept::prefers(request.headers(), kind, subtype));
    let mut response = if yaml {
        headers::uncacheable(StatusCode::OK, "application/yaml", api.document.yaml.clone())
    } else {
        headers::uncacheable(StatusCode::OK, "application/json", api.document.json.clone())
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}
