//! Serves the pages `/kv-store/admin/`, `/kv-store/docs/` and `/kv-store/redoc/`, and their static
//! files.
//!
//! They require no token, because a browser cannot send one when it follows a link. This is safe
//! because every server with this binary serves the same bytes, which contain no stored data. API
//! calls from these pages still need a token. Swagger UI accepts it under "Authorize", and the data
//! browser prompts for it.

use axum_core::{body::Body, extract::Request};
use http::{HeaderValue, StatusCode, header};

#[cfg(test)]
use crate::serializers::{examples, parameters};
use crate::{
    problem::{ApiProblem, ProblemKind},
    request::query::Query,
    response::Response,
    state::RequestContext,
    static_files::{self, ADMIN, ASSETS_PATH, Asset, DOCS, REDOC},
};

/// The content security policy for Swagger UI, which sets `style` attributes and uses `data:` URLs
/// for images. It may only connect to this server.
const DOCS_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' \
    'unsafe-inline'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action \
    'none'; frame-ancestors 'none'";
/// The content security policy for ReDoc, which creates `style` elements and runs its search in a
/// worker created from a blob.
const REDOC_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' \
    'unsafe-inline'; img-src 'self' data:; connect-src 'self'; worker-src blob:; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'";

/// The content security policy for the data browser, which never renders stored data as markup. It
/// allows only the page's own scripts, and images created from bytes that the page has fetched.
const ADMIN_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src \
    'self' blob:; connect-src 'self'; require-trusted-types-for 'script'; trusted-types 'none'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Serves a page, or redirects to `path_with_slash` if the path has no trailing slash. The page
/// uses relative links so that a proxy can serve it under a different path, and those links resolve
/// correctly only with the slash.
fn page(
    page: &'static Asset,
    policy: &'static str,
    path_with_slash: &'static str,
    request: &Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;

    if request.uri().path().ends_with('/') {
        let response = static_files::asset_response(page, request.headers())?;
        return Ok(static_files::with_security_headers(response, policy));
    }

    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(path_with_slash));
    Ok(response)
}

/// Data browser
///
/// A web page for viewing and editing keys and values.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/admin/",
    tag = "documents",
    security(()),
    responses(
        (
            status = 200, description = "The data browser page", body = String, content_type = "text/html",
            headers(("Content-Security-Policy"), ("ETag"), ("Referrer-Policy")),
            examples(("page" = (summary = "The start of the page", value = json!(examples::html_page("kvstore: data"))))),
        ),
        (status = 304, description = "The ETag in `If-None-Match` is still current"),
    ),
))]
pub(crate) async fn admin(
    _: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    page(&ADMIN, ADMIN_POLICY, "admin/", &request)
}

/// Swagger UI
///
/// Interactive API documentation in which you can try each operation.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/docs/",
    tag = "documents",
    security(()),
    responses(
        (
            status = 200, description = "The Swagger UI page", body = String, content_type = "text/html",
            headers(("Content-Security-Policy"), ("ETag"), ("Referrer-Policy")),
            examples(("page" = (summary = "The start of the page", value = json!(examples::html_page("kvstore: Swagger UI"))))),
        ),
        (status = 304, description = "The ETag in `If-None-Match` is still current"),
    ),
))]
pub(crate) async fn docs(_: &RequestContext<'_>, request: Request) -> Result<Response, ApiProblem> {
    page(&DOCS, DOCS_POLICY, "docs/", &request)
}

/// ReDoc
///
/// Read-only API documentation.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/redoc/",
    tag = "documents",
    security(()),
    responses(
        (
            status = 200, description = "The ReDoc page", body = String, content_type = "text/html",
            headers(("Content-Security-Policy"), ("ETag"), ("Referrer-Policy")),
            examples(("page" = (summary = "The start of the page", value = json!(examples::html_page("kvstore: ReDoc"))))),
        ),
        (status = 304, description = "The ETag in `If-None-Match` is still current"),
    ),
))]
pub(crate) async fn redoc(
    _: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    page(&REDOC, REDOC_POLICY, "redoc/", &request)
}

/// Get a static file
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/assets/{file}",
    tag = "documents",
    security(()),
    params(parameters::FileInPath),
    responses(
        (status = 200, description = "The file's content", headers(("ETag")), content(
            (String = "text/javascript", examples(("script" = (summary = "The start of a script", value = json!("\"use strict\";\n"))))),
            (String = "text/css", examples(("style" = (summary = "The start of a style sheet", value = json!("body { margin: 0; }\n"))))),
            (String = "image/svg+xml", examples(
                ("drawing" = (summary = "The start of an SVG image", value = json!("<svg xmlns=\"http://www.w3.org/2000/svg\">"))),
            )),
        )),
        (status = 304, description = "The ETag in `If-None-Match` is still current"),
    ),
))]
pub(crate) async fn asset(
    _: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;

    let name = request.uri().path().strip_prefix(ASSETS_PATH).unwrap_or_default();
    let asset = static_files::find(name).ok_or_else(|| {
        ApiProblem::new(ProblemKind::UnknownPath, "This static file does not exist.")
    })?;
    static_files::asset_response(asset, request.headers())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openapi_document_lists_the_served_files() {
        let schema =
            serde_json::to_value(<parameters::File as utoipa::PartialSchema>::schema()).unwrap();
        let listed: Vec<_> =
            schema["enum"].as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect();
        let served: Vec<_> =
            static_files::ASSETS.keys().filter(|name| !name.contains('/')).collect();
        assert_eq!(listed, served);
    }
}
