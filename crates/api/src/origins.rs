//! Cross-origin requests: CORS for the origins that are allowed, and protection against cross-site request forgery (CSRF).
//!
//! A browser sends a simple request for whichever page asks it to, and only keeps the answer from that page. So a write is refused
//! where a page of another origin had it sent. Where a token is needed the token is the protection: browsers do not add it by themselves.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use tower_http::cors::{AllowOrigin, CorsLayer};

use crate::{
    host_pattern::{HostPattern, has_wildcard},
    problem::{Kind, Problem},
};

/// How long a browser may keep the answer to a preflight request; Chromium keeps none for longer.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(7_200);

/// Fetch Metadata (W3C). Browsers leave it out on plain HTTP to anything but loopback.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The origins whose pages may call the API.
#[derive(Debug, Clone)]
pub(crate) struct AllowedOrigins {
    patterns: Vec<HostPattern>,
    /// The opaque origin, of local files and sandboxed frames.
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

    /// Refuses a request that changes something, or is much work, if a page of another origin had it sent.
    ///
    /// # Errors
    /// 403.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let origin = headers.get(header::ORIGIN);
        let is_same_origin = match headers.get(SEC_FETCH_SITE) {
            // Another port of the same machine is `same-site`.
            Some(site) => site == "same-origin" || site == "none",
            None => {
                origin.is_none_or(|origin| origin_matches_host(origin, headers.get(header::HOST)))
            }
        };
        if is_same_origin || self.allows_all || origin.is_some_and(|origin| self.allows(origin)) {
            return Ok(());
        }
        let detail = "A page of another origin sent this request; allow the origin with KVSTORE_CORS_ORIGINS, or set KVSTORE_TOKEN.";
        Err(Problem::new(Kind::CrossOrigin, detail).close())
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().unwrap_or_default();
        (self.allows_null && origin == "null")
            || self.patterns.iter().any(|pattern| pattern.matches_origin(origin))
    }

    /// CORS for these origins; none means off.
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
        let request_headers = [
            "authorization",
            "content-type",
            "accept",
            "if-match",
            "if-none-match",
            "if-modified-since",
            "if-unmodified-since",
            "if-range",
            "idempotency-key",
            "last-event-id",
            "prefer",
            "range",
            "x-request-id",
        ];
        let response_headers = [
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
        Some(
            CorsLayer::new()
                .allow_origin(allowed)
                .max_age(PREFLIGHT_MAX_AGE)
                .allow_methods([
                    Method::GET,
                    Method::HEAD,
                    Method::PUT,
                    Method::PATCH,
                    Method::POST,
                    Method::DELETE,
                ])
                .allow_headers(request_headers.map(HeaderName::from_static))
                .expose_headers(response_headers.map(HeaderName::from_static)),
        )
    }
}

/// Whether an origin is at the host and port that a request is for. The scheme is not compared: a proxy may have ended TLS.
fn origin_matches_host(origin: &HeaderValue, host: Option<&HeaderValue>) -> bool {
    let (Ok(origin), Some(Ok(host))) = (origin.to_str(), host.map(HeaderValue::to_str)) else {
        return false;
    };
    let Some((scheme, authority)) = origin.split_once("://") else { return false };
    // An origin leaves its scheme's port out; a client may write it into Host.
    let host = host.strip_suffix(if scheme == "https" { ":443" } else { ":80" }).unwrap_or(host);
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
            assert!(is_match(origin, host), "{origin} is at {host}");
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
            assert!(!is_match(origin, host), "{origin} is not at {host}");
        }
        assert!(
            !origin_matches_host(&HeaderValue::from_static("http://kv.example"), None),
            "HTTP/1.0 need not name a host"
        );
    }
}
