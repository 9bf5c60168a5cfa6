//! `/links/`: signed links, for what can't send a header: an `EventSource`, an `<img>`, a download in a mail.

use axum::extract::Request;
use http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::tokens::{json_body, json_response};
use crate::{
    operation::BASE,
    problem::{Kind, Problem, ValidationErrors},
    response::Response,
    signed_url::{self, FILENAME, SIGNATURE},
    state::Api,
};

/// For how long a link is good unless it is said.
const TTL_SECONDS_DEFAULT: u32 = 3_600;
/// The longest time.
const TTL_SECONDS_MAX: u32 = 31 * 86_400;
/// Bytes of a file name, as most file systems limit them.
const FILENAME_BYTES_MAX: usize = 255;

/// A link to make.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkBody {
    /// What it is to read, with its query, as it will be sent.
    #[schema(example = "/kv-store/v1/changes/?prefix=todo:")]
    path: String,
    /// Seconds for which it is good, up to 31 days.
    ttl: Option<u32>,
    /// The name that a download is saved under; without it, the last part of the key.
    #[schema(example = "report-2026.zip")]
    filename: Option<String>,
}

/// A link.
#[derive(Serialize, ToSchema)]
struct Link {
    /// The path with its signature; good at every node.
    url: String,
}

/// Make a signed link
///
/// It serves GET and HEAD of that path and query alone, with the rights of the token that made it, and ends with that token. Its
/// answers name the download in `Content-Disposition`, and pages of any site may embed them.
#[utoipa::path(
    post,
    path = "/kv-store/v1/links/",
    tag = "access",
    request_body(content = LinkBody, examples(
        ("a_stream" = (summary = "A live list in a page", value = json!({ "path": "/kv-store/v1/changes/?prefix=todo:", "ttl": 3600 }))),
        ("download" = (summary = "A file under a name", value = json!({ "path": "/kv-store/v1/kv/logo/?raw=true", "filename": "logo.png" }))),
    )),
    responses((status = 201, description = "The link", body = Link, examples(
        ("link" = (summary = "It needs no header", value = json!({ "url": "/kv-store/v1/changes/?prefix=todo:&link=todo-app.1795384800.5f6c" }))),
    ))),
)]
pub(crate) async fn create_link(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let LinkBody { path, ttl, filename } = json_body(api, request).await?;
    let ttl = ttl.unwrap_or(TTL_SECONDS_DEFAULT);
    let mut errors = ValidationErrors::default();
    let is_path = path.strip_prefix(BASE).is_some_and(|rest| rest.starts_with('/'))
        && path.parse::<Uri>().is_ok()
        && !path.contains('#');
    let mut parameters = path.split_once('?').unwrap_or_default().1.split('&');
    if !is_path {
        errors.push("/path", format!("it is a path below {BASE}/, percent-encoded, with its query and without a host or a fragment"));
    } else if parameters
        .any(|parameter| parameter.starts_with(SIGNATURE) || parameter.starts_with(FILENAME))
    {
        errors.push("/path", "the server adds the parameters link and filename; send a file name as the member filename");
    }
    if !(1..=TTL_SECONDS_MAX).contains(&ttl) {
        errors.push("/ttl", format!("it is a whole number of seconds from 1 to {TTL_SECONDS_MAX}"));
    }
    if filename.as_ref().is_some_and(|name| {
        !(1..=FILENAME_BYTES_MAX).contains(&name.len())
            || name.contains(signed_url::is_forbidden_in_filename)
    }) {
        errors.push("/filename", format!("it has 1 to {FILENAME_BYTES_MAX} bytes, without slashes, backslashes and control characters"));
    }
    if errors.count() > 0 {
        return Err(Problem::with_errors(Kind::BadBody, errors));
    }
    let target = signed_url::target(&path, filename.as_deref());
    let url = match api.service.sign(&target, ttl)? {
        Some(signature) => signed_url::append(&target, SIGNATURE, &signature),
        // No token is needed, but only a link can have a file name.
        None if filename.is_some() => signed_url::append(&target, SIGNATURE, "unsigned"),
        None => path,
    };
    Ok(json_response(StatusCode::CREATED, &Link { url }))
}
