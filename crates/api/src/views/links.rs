//! `POST /links/` creates signed URLs for clients that cannot send an `Authorization` header, such
//! as an `EventSource`, an `<img>` element, or a download link in an email.

use axum_core::extract::Request;
use http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};

use super::json_documents::{json_body, json_response};
use crate::{
    operation::BASE,
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    response::Response,
    signed_url::{self, FILENAME, SIGNATURE},
    state::RequestContext,
};

/// The default lifetime of a signed URL.
const TTL_SECONDS_DEFAULT: u32 = 3_600;
/// The maximum lifetime of a signed URL.
const TTL_SECONDS_MAX: u32 = 31 * 86_400;
/// The maximum length of a file name, which is the limit of most file systems.
const FILENAME_BYTES_MAX: usize = 255;

/// A request for a signed URL.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkBody {
    /// The path and query string to sign, exactly as they will be requested.
    #[cfg_attr(test, schema(example = "/kv-store/v1/changes/?prefix=todo:"))]
    path: String,
    /// The lifetime of the URL in seconds. The default is one hour and the maximum is 31 days.
    ttl: Option<u32>,
    /// The file name for the download. The default is the last segment of the key.
    #[cfg_attr(test, schema(example = "report-2026.zip"))]
    filename: Option<String>,
}

/// A signed URL.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Link {
    /// The path and query string, including the signature. It is valid on every node that has the
    /// same root token.
    url: String,
}

/// Create a signed URL
///
/// The URL allows only GET and HEAD requests for the given path and query. It has the permissions
/// of the token that created it, and it stops working when that token expires or is revoked. Its
/// responses include a file name in `Content-Disposition`, and any site may embed them.
///
/// A server without a token returns an unsigned path. Other sites can embed it only with
/// `<img crossorigin>` and an origin that is listed in `--cors-origins`.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/links/",
    tag = "access",
    request_body(content = LinkBody, description = "The request to sign", examples(
        ("a_stream" = (summary = "A change feed for a web page", value = json!({ "path": "/kv-store/v1/changes/?prefix=todo:", "ttl": 3600 }))),
        ("download" = (summary = "A download with a file name", value = json!({ "path": "/kv-store/v1/kv/logo/?raw=true", "filename": "logo.png" }))),
    )),
    responses((status = 201, description = "The signed URL", body = Link, examples(
        ("link" = (summary = "A URL that works without an Authorization header", value = json!({ "url": "/kv-store/v1/changes/?prefix=todo:&link=todo-app.1795384800.5f6c" }))),
    ))),
))]
pub(crate) async fn create_link(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let LinkBody { path, ttl, filename } = json_body(api, request).await?;
    let ttl = ttl.unwrap_or(TTL_SECONDS_DEFAULT);

    let mut errors = ValidationErrors::default();
    validate_path(&path, &mut errors);
    if !(1..=TTL_SECONDS_MAX).contains(&ttl) {
        errors.push(
            "/ttl",
            format!("must be an integer number of seconds from 1 to {TTL_SECONDS_MAX}"),
        );
    }
    if let Some(filename) = &filename {
        validate_filename(filename, &mut errors);
    }
    if errors.count() > 0 {
        return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors));
    }

    let target = signed_url::target(&path, filename.as_deref());
    let url = match api.session.sign(&target, ttl)? {
        Some(signature) => signed_url::append(&target, SIGNATURE, &signature),
        // A server that requires no token does not sign URLs. Add a placeholder signature, because
        // `filename` is recognized only together with `link`.
        None if filename.is_some() => signed_url::append(&target, SIGNATURE, "unsigned"),
        None => path,
    };
    Ok(json_response(StatusCode::CREATED, &Link { url }))
}

fn validate_path(path: &str, errors: &mut ValidationErrors) {
    let is_api_path = path.strip_prefix(BASE).is_some_and(|rest| rest.starts_with('/'))
        && path.parse::<Uri>().is_ok()
        && !path.contains('#');
    if !is_api_path {
        errors.push(
            "/path",
            format!(
                "must be a percent-encoded path under {BASE}/, with an optional query and no host \
                 or fragment"
            ),
        );
        return;
    }

    let Some((_, query)) = path.split_once('?') else { return };
    // Both constants end with `=`, so they match only whole parameter names.
    let has_reserved_parameter = query
        .split('&')
        .any(|parameter| parameter.starts_with(SIGNATURE) || parameter.starts_with(FILENAME));
    if has_reserved_parameter {
        errors.push(
            "/path",
            "must not contain the link or filename parameters, which the server adds; use the \
             filename field to set a file name",
        );
    }
}

fn validate_filename(name: &str, errors: &mut ValidationErrors) {
    let is_valid = (1..=FILENAME_BYTES_MAX).contains(&name.len())
        && !name.contains(signed_url::is_forbidden_in_filename);
    if !is_valid {
        errors.push(
            "/filename",
            format!(
                "must be 1 to {FILENAME_BYTES_MAX} bytes long and contain no slashes, backslashes \
                 or control characters"
            ),
        );
    }
}
