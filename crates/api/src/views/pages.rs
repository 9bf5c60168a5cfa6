//! `/kv-store/admin/`, `/kv-store/docs/`, `/kv-store/redoc/` and the files that they load.
//!
//! They are open where a token is set. A browser that follows a link has no way to send one, and there is nothing to protect: every
//! copy of this binary serves the same bytes, and none of the store's data. What a page then calls asks for the token as always;
//! in Swagger UI it is typed in under "Authorize" and sent with each call, and the data browser asks for it.

use axum::{body::Body, extract::Request};
use http::{HeaderValue, StatusCode, header};
use utoipa::{IntoParams, ToSchema};

use crate::{
    problem::{Kind, Problem},
    request::query::Query,
    response::Response,
    serializers::examples,
    state::Api,
    static_files::{self, ADMIN, ASSETS_PATH, Asset, DOCS, REDOC},
};

/// Swagger UI: its script writes `style` attributes, and its drawings are `data:` URLs. It calls this server and no other.
const DOCS_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// ReDoc: its script makes `style` elements, and its search runs in a worker that it makes from a text.
const REDOC_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
    connect-src 'self'; worker-src blob:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The data browser makes no markup of what is stored: its policy allows no script but its own, and pictures from bytes that it has read.
const ADMIN_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; connect-src 'self'; \
    require-trusted-types-for 'script'; trusted-types 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A page at the path that ends with `name`. A proxy may serve it under another path, so its links are relative, and need the slash.
fn page(
    page: &'static Asset,
    policy: &'static str,
    name: &'static str,
    request: &Request,
) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    if request.uri().path().ends_with('/') {
        return Ok(static_files::with_security_headers(
            static_files::asset_response(page, request.headers())?,
            policy,
        ));
    }
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(name));
    Ok(response)
}

/// Data browser
///
/// A page to look at keys and values, and to change them.
#[utoipa::path(
    get,
    path = "/kv-store/admin/",
    tag = "documents",
    security(()),
    responses(
        (
            status = 200, description = "The page", body = String, content_type = "text/html",
            headers(("Content-Security-Policy"), ("ETag"), ("Referrer-Policy")),
            examples(("page" = (summary = "How it begins", value = json!(examples::page("kvstore: data"))))),
        ),
        (status = 304, description = "`If-None-Match` names the current ETag"),
    ),
)]
pub(crate) async fn admin(_: &Api<'_>, request: Request) -> Result<Response, Problem> {
    page(&ADMIN, ADMIN_POLICY, "admin/", &request)
}

/// Swagger UI
///
/// This document as a page on which each operation can be tried.
#[utoipa::path(
    get,
    path = "/kv-store/docs/",
    tag = "documents",
    security(()),
    responses(
        (
            status = 200, description = "The page", body = String, content_type = "text/html",
            headers(("Content-Security-Policy"), ("ETag"), ("Referrer-Policy")),
            examples(("page" = (summary = "How it begins", value = json!(examples::page("kvstore: Swagger UI"))))),
        ),
        (status = 304, description = "`If-None-Match` names the current ETag"),
    ),
)]
pub(crate) async fn docs(_: &Api<'_>, request: Request) -> Result<Response, Problem> {
    page(&DOCS, DOCS_POLICY, "docs/", &request)
}

/// ReDoc
///
/// This document as a page for reading.
#[utoipa::path(
    get,
    path = "/kv-store/redoc/",
    tag = "documents",
    security(()),
    responses(
        (
            status = 200, description = "The page", body = String, content_type = "text/html",
            headers(("Content-Security-Policy"), ("ETag"), ("Referrer-Policy")),
            examples(("page" = (summary = "How it begins", value = json!(examples::page("kvstore: ReDoc"))))),
        ),
        (status = 304, description = "`If-None-Match` names the current ETag"),
    ),
)]
pub(crate) async fn redoc(_: &Api<'_>, request: Request) -> Result<Response, Problem> {
    page(&REDOC, REDOC_POLICY, "redoc/", &request)
}

/// The name of a file of the pages.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "read by the macros that build the document")]
pub(crate) struct FileInPath {
    /// One of the files that the pages load.
    #[param(inline, example = "icon.svg")]
    file: File,
}

/// The files, as the document lists them. Those of the data browser are in `admin/`, and change with each version.
#[derive(serde::Serialize, ToSchema)]
#[expect(dead_code, reason = "read by the macros that build the document")]
enum File {
    #[serde(rename = "docs.js")]
    DocsJs,
    #[serde(rename = "icon.svg")]
    Icon,
    #[serde(rename = "index.js")]
    IndexJs,
    #[serde(rename = "pages.css")]
    PagesCss,
    #[serde(rename = "redoc.css")]
    RedocCss,
    #[serde(rename = "redoc.js")]
    RedocJs,
    #[serde(rename = "redoc.standalone.js")]
    Redoc,
    #[serde(rename = "schema.js")]
    SchemaJs,
    #[serde(rename = "swagger-ui-bundle.js")]
    SwaggerUi,
    #[serde(rename = "swagger-ui.css")]
    SwaggerUiCss,
}

/// A file of the pages
#[utoipa::path(
    get,
    path = "/kv-store/assets/{file}",
    tag = "documents",
    security(()),
    params(FileInPath),
    responses(
        (status = 200, description = "The file", headers(("ETag")), content(
            (String = "text/javascript", examples(("script" = (summary = "How a script begins", value = json!("\"use strict\";\n"))))),
            (String = "text/css", examples(("style" = (summary = "How a style begins", value = json!("body { margin: 0; }\n"))))),
            (String = "image/svg+xml", examples(
                ("drawing" = (summary = "How a drawing begins", value = json!("<svg xmlns=\"http://www.w3.org/2000/svg\">"))),
            )),
        )),
        (status = 304, description = "`If-None-Match` names the current ETag"),
    ),
)]
pub(crate) async fn asset(_: &Api<'_>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    let name = request.uri().path().strip_prefix(ASSETS_PATH).unwrap_or_default();
    let asset = static_files::find(name)
        .ok_or_else(|| Problem::new(Kind::UnknownPath, "The pages have no file of this name."))?;
    static_files::asset_response(asset, request.headers())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openapi_document_lists_the_served_files() {
        let schema = serde_json::to_value(<File as utoipa::PartialSchema>::schema()).unwrap();
        let listed: Vec<_> =
            schema["enum"].as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect();
        let served: Vec<_> = static_files::ASSETS
            .iter()
            .map(|asset| asset.name)
            .filter(|name| !name.contains('/'))
            .collect();
        assert_eq!(listed, served);
    }
}
