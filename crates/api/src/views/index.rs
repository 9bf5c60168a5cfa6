//! `GET /` serves the landing page to browsers and a JSON index to other clients.
//!
//! Like the pages in `pages.rs`, it requires no token. Apart from the address of the Redis port, it
//! reveals no more than the health endpoint, which is also public.

use axum_core::extract::Request;
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;

use super::json_documents::json_response;
#[cfg(test)]
use crate::serializers::examples;
use crate::{
    host_pattern::split_port,
    problem::ApiProblem,
    request::accept,
    response::{Response, headers},
    state::RequestContext,
    static_files,
};

/// The page template, with placeholders for server-specific values.
const PAGE: &str = include_str!("../../web/index.html");
/// The placeholders that are filled only if the server requires a token, each with its HTML.
const TOKEN_PLACEHOLDERS: [(&str, &str); 7] = [
    ("{{token}}", " -H &quot;Authorization: Bearer $KVSTORE_TOKEN&quot;"),
    ("{{token_line}}", "\n  -H &quot;Authorization: Bearer $KVSTORE_TOKEN&quot; \\"),
    ("{{javascript_token}}", ", { token: process.env.KVSTORE_TOKEN }"),
    ("{{python_import}}", "import os\n"),
    ("{{python_token}}", ", token=os.environ[&quot;KVSTORE_TOKEN&quot;]"),
    (
        "{{token_note}}",
        "<p class=\"quiet\">This server requires a token. Set <code>KVSTORE_TOKEN</code> in your \
         shell first. In Swagger UI, enter the token under Authorize.</p>",
    ),
    ("{{metrics_note}}", " (requires a token)"),
];
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The locations of the API and its related pages.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Index {
    /// Always `kvstore`.
    name: &'static str,
    /// The server's version.
    version: &'static str,
    /// The base URL of the API.
    api: String,
    /// The path of the health endpoint.
    health: &'static str,
    /// The path of the data browser.
    admin: &'static str,
    /// The path of the OpenAPI document.
    schema: &'static str,
    /// The path of the API documentation in Swagger UI.
    docs: &'static str,
    /// The path of the API documentation in ReDoc.
    redoc: &'static str,
    /// The path of the Prometheus metrics.
    metrics: &'static str,
}

impl Index {
    fn new(api: String) -> Self {
        Self {
            name: "kvstore",
            version: env!("CARGO_PKG_VERSION"),
            api,
            health: "/kv-store/v1/health/",
            admin: "/kv-store/admin/",
            schema: "/kv-store/schema/",
            docs: "/kv-store/docs/",
            redoc: "/kv-store/redoc/",
            metrics: "/metrics",
        }
    }
}

/// Get the index of endpoints
///
/// Returns an HTML page for browsers (`Accept: text/html`) and JSON for all other clients.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/",
    tag = "documents",
    security(()),
    responses(
        (
            status = 200, description = "Paths", headers(("Content-Security-Policy"), ("Referrer-Policy"), ("Vary")), content(
                (Index = "application/json", examples(
                    ("paths" = (summary = "The JSON index", value = json!(Index::new("http://127.0.0.1:8000/kv-store/v1".to_owned())))),
                )),
                (String = "text/html", examples(("page" = (summary = "The HTML page", value = json!(examples::html_page("kvstore")))))),
            ),
        ),
    ),
))]
pub(crate) async fn index(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let mut response = if accept::prefers(request.headers(), "text", "html") {
        let html = page(api, &request);
        let response = headers::uncacheable(StatusCode::OK, "text/html; charset=utf-8", html);
        static_files::with_security_headers(response, POLICY)
    } else {
        json_response(StatusCode::OK, &Index::new(api.options.node_url.clone()))
    };

    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

/// Renders the landing page. Its sample commands use the request's `Host` header, which the
/// middleware has already validated.
fn page(api: &RequestContext<'_>, request: &Request) -> String {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let node = api.options.node_url.strip_suffix("/kv-store/v1").unwrap_or(&api.options.node_url);
    let origin =
        host.map_or_else(|| node.to_owned(), |host| format!("{}://{host}", api.options.scheme()));

    let mut page = PAGE.replace("{{version}}", env!("CARGO_PKG_VERSION"));
    for (placeholder, html) in TOKEN_PLACEHOLDERS {
        page = page.replace(placeholder, if api.needs_token { html } else { "" });
    }
    page.replace("{{redis}}", &redis_section(api, &origin))
        .replace("{{origin}}", &escape_html(&origin))
}

/// Renders a sample command for the Redis port, or explains how to enable the port.
fn redis_section(api: &RequestContext<'_>, origin: &str) -> String {
    let Some(address) = api.options.redis_listen else {
        return "<p>This server does not serve the Redis protocol. To let Redis clients use the \
            same data, start it with <code>--redis-listen 6379</code> or \
            <code>KVSTORE_REDIS_LISTEN=6379</code>.</p>"
            .to_owned();
    };

    // Reuse the host name from the request, unless the Redis port listens on a different IP address
    // than the HTTP port.
    let shares_host = address.ip().is_unspecified() || address.ip() == api.options.listen.ip();
    // An origin is `SCHEME://AUTHORITY`, so the authority follows the second slash.
    let http_authority = origin.split('/').nth(2);
    let authority = match http_authority.and_then(split_port) {
        Some((host, _)) if shares_host => format!("{host}:{}", address.port()),
        _ => address.to_string(),
    };
    let scheme = if api.options.redis_uses_tls { "rediss" } else { "redis" };
    let url = escape_html(&format!("{scheme}://{authority}"));

    let (note, password) = if api.needs_token {
        (" Use the token as the password.", "REDISCLI_AUTH=&quot;$KVSTORE_TOKEN&quot; ")
    } else {
        ("", "")
    };
    format!(
        "<p>Redis clients can use the same data at <code>{url}</code>.{note}</p>\n\
         <pre class=\"command\"><code id=\"redis-cli\">{password}redis-cli -u {url} GET \
         hello</code></pre>"
    )
}

/// Escapes a string for use in HTML.
fn escape_html(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            other => out.push(other),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn html_special_characters_are_escaped() {
        assert_eq!(escape_html("a<b>&\"'"), "a&lt;b&gt;&amp;&quot;&#39;");
    }
}
