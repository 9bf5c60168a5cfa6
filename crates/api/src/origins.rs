//! Implements CORS for the allowed origins and protects against cross-site request forgery (CSRF).
//!
//! Any page can make a browser send a request that needs no CORS preflight. The browser hides the
//! response from the page, but the request still reaches the server. The server therefore rejects
//! writes that come from a page of another origin. This check is unnecessary if a token is
//! required, because browsers do not add the token automatically.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use tower_http::cors::{AllowOrigin, CorsLayer};

use crate::{
    host_pattern::{HostPattern, has_wildcard},
    problem::{ApiProblem, ProblemKind},
};

/// How long a browser may cache a preflight response. This is Chromium's maximum.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(7_200);

/// A W3C Fetch Metadata header. Browsers omit it over plain HTTP, except for loopback addresses.
pub(crate) const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The methods that a page of an allowed origin may use.
const METHODS: [Method; 6] =
    [Method::GET, Method::HEAD, Method::PUT, Method::PATCH, Method::POST, Method::DELETE];

/// The request headers that a page of an allowed origin may send.
const REQUEST_HEADERS: [&str; 21] = [
    "authorization",
    "content-type",
    "accept",
    "if-match",
    "if-none-match",
    "if-modified-since",
    "if-unmodified-since",
    "if-range",
    "idempotency-key",
    "kv-import",
    "kv-undo",
    "last-event-id",
    "prefer",
    "range",
    "upstash-encoding",
    "upstash-sync-token",
    "upstash-telemetry-platform",
    "upstash-telemetry-retry",
    "upstash-telemetry-runtime",
    "upstash-telemetry-sdk",
    "x-request-id",
];

/// The response headers that a page of an allowed origin may read.
const RESPONSE_HEADERS: [&str; 12] = [
    "accept-ranges",
    "content-disposition",
    "content-range",
    "etag",
    "location",
    "retry-after",
    "kv-key",
    "kv-version",
    "kv-revision",
    "kv-applied-revision",
    "idempotency-replayed",
    "x-request-id",
];

/// The origins whose pages may call the API.
#[derive(Debug, Clone)]
pub(crate) struct AllowedOrigins {
    patterns: Vec<HostPattern>,
    /// Whether the opaque origin `null` is allowed. Local files and sandboxed frames use it.
    allows_null: bool,
    allows_all: bool,
}

impl AllowedOrigins {
    pub(crate) fn new(origins: &[String]) -> Self {
        Self {
            patterns: HostPattern::parse_all("cors_origins", origins),
            allows_null: origins.iter().any(|origin| origin == "null"),
            allows_all: has_wildcard(origins),
        }
    }

    /// Checks the origin of a request that changes something or is expensive.
    ///
    /// # Errors
    /// Returns 403 if the request came from a page of another origin that is not allowed.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), ApiProblem> {
        let origin = headers.get(header::ORIGIN);
        let is_same_origin = match headers.get(SEC_FETCH_SITE) {
            // `same-site` is not sufficient, because it includes other ports on the same host.
            // `none` means that the user started the request, for example from a bookmark.
            Some(site) => site == "same-origin" || site == "none",
            // A request with neither header is assumed not to come from a page of another origin.
            None => {
                origin.is_none_or(|origin| origin_matches_host(origin, headers.get(header::HOST)))
            }
        };
        if is_same_origin {
            return Ok(());
        }

        let is_allowed_origin = self.allows_all || origin.is_some_and(|origin| self.allows(origin));
        if is_allowed_origin {
            return Ok(());
        }

        let detail = "This request came from a page of another origin. Allow the origin with \
            KVSTORE_CORS_ORIGINS, or set KVSTORE_TOKEN.";
        Err(ApiProblem::new(ProblemKind::CrossOrigin, detail).close())
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().unwrap_or_default();
        (self.allows_null && origin == "null")
            || self.patterns.iter().any(|pattern| pattern.matches_origin(origin))
    }

    /// Returns the CORS layer for these origins, or `None` if no origins are allowed.
    pub(crate) fn cors(&self) -> Option<CorsLayer> {
        if self.patterns.is_empty() && !self.allows_all && !self.allows_null {
            return None;
        }

        let origins = self.clone();
        let allowed = if self.allows_all {
            AllowOrigin::any()
        } else {
            AllowOrigin::predicate(move |origin, _| origins.allows(origin))
        };

        let layer = CorsLayer::new()
            .allow_origin(allowed)
            .max_age(PREFLIGHT_MAX_AGE)
            .allow_methods(METHODS)
            .allow_headers(REQUEST_HEADERS.map(HeaderName::from_static))
            .expose_headers(RESPONSE_HEADERS.map(HeaderName::from_static));
        Some(layer)
    }
}

/// Returns whether `origin` has the same host and port as the `Host` header. The scheme is ignored
/// because a proxy may have terminated TLS.
fn origin_matches_host(origin: &HeaderValue, host: Option<&HeaderValue>) -> bool {
    let Ok(origin) = origin.to_str() else { return false };
    let Some(Ok(host)) = host.map(HeaderValue::to_str) else { return false };
    let Some((scheme, authority)) = origin.split_once("://") else { return false };

    // An origin omits the default port, but a client may include it in `Host`.
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    let host = host.strip_suffix(default_port).unwrap_or(host);
    authority.eq_ignore_ascii_case(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_must_match_host_and_port() {
        let is_match = |origin, host| {
            origin_matches_host(
                &HeaderValue::from_static(origin),
                Some(&HeaderValue::from_static(host)),
            )
        };
        for (origin, host) in [
            ("http://192.168.0.1:8000", "192.168.0.1:8000"),
            ("http://kv.example", "KV.example"),
            ("http://kv.example", "kv.example:80"),
            ("https://kv.example", "kv.example"),
            ("https://kv.example", "kv.example:443"),
            ("http://[::1]:8000", "[::1]:8000"),
        ] {
            assert!(is_match(origin, host), "{origin} should match {host}");
        }
        for (origin, host) in [
            ("http://192.168.0.1:9000", "192.168.0.1:8000"),
            ("http://kv.example", "kv.example:8000"),
            ("http://kv.example:8000", "kv.example"),
            ("http://kv.example.evil", "kv.example"),
            ("http://kv.example", "kv.example:443"),
            ("null", "null"),
            ("", ""),
        ] {
            assert!(!is_match(origin, host), "{origin} should not match {host}");
        }
        assert!(
            !origin_matches_host(&HeaderValue::from_static("http://kv.example"), None),
            "an HTTP/1.0 request may have no Host header"
        );
    }
}
