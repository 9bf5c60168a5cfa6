//! Parses simple requests, which are short HTTP/1.1 requests for a single key with unambiguous
//! framing.
//!
//! The parser accepts a strict subset of what hyper accepts, and everything else is passed to hyper
//! unchanged. It depends only on the input bytes, so tests can compare its results with hyper's.

use axum_core::body::Body;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use httparse::{Header, Status};

use super::header_summary::{HeaderSummary, WriteHeaders};
use crate::{operation::KV, request::query::trim_common_parameters};

/// The maximum size of the request line and the headers.
const HEADER_BYTES_MAX: usize = 4 << 10;
/// The maximum number of headers.
const HEADER_COUNT_MAX: usize = 24;

/// The result of parsing the start of the input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedRequest<'a> {
    /// A complete simple request.
    Simple(SimpleRequest<'a>),
    /// An incomplete request that may turn out to be simple. `has_headers` is true if the headers
    /// are complete.
    Partial { has_headers: bool },
    /// Input that must be passed to hyper.
    Other,
}

/// A request that the fast path can handle.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SimpleRequest<'a> {
    pub(super) kind: SimpleRequestKind<'a>,
    /// The part of the path after the `/kv-store/v1/kv/` prefix.
    pub(super) key: &'a str,
    pub(super) host: &'a [u8],
    pub(super) authorization: Option<&'a [u8]>,
    pub(super) body: &'a [u8],
    /// The raw bytes of the entire request.
    pub(super) bytes: &'a [u8],
}

/// Determines how the fast path executes a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SimpleRequestKind<'a> {
    /// An unconditional read that returns the entry as JSON.
    Get,
    /// An unconditional write with a JSON body.
    Put(WriteHeaders<'a>),
    /// Any other request, which must go through the regular handlers.
    General,
}

/// Returns whether the request targets a single key and has no query parameters except the common
/// ones (`_` and `format=json`). This cheap check rules out most of the requests that need hyper.
pub(super) fn targets_single_key(bytes: &[u8]) -> bool {
    // The request line is `METHOD TARGET VERSION`.
    let Some(target) = bytes.splitn(3, |byte| *byte == b' ').nth(1) else { return false };
    if !target.starts_with(KV.as_bytes()) {
        return false;
    }

    if !target.contains(&b'?') {
        return true;
    }

    let Ok(target) = str::from_utf8(target) else { return false };
    let has_other_parameters = trim_common_parameters(target).contains('?');
    !has_other_parameters
}

/// Parses the first request in `bytes`.
pub(super) fn parse(bytes: &[u8]) -> ParsedRequest<'_> {
    let mut fields = [httparse::EMPTY_HEADER; HEADER_COUNT_MAX];
    let mut request = httparse::Request::new(&mut fields);
    let header_len = match request.parse(bytes) {
        Ok(Status::Complete(header_len)) if header_len <= HEADER_BYTES_MAX => header_len,
        Ok(Status::Partial) if bytes.len() <= HEADER_BYTES_MAX => {
            return ParsedRequest::Partial { has_headers: false };
        }
        _ => return ParsedRequest::Other,
    };

    let Some(SimpleRequestHeaders { kind, key, host, authorization, length }) =
        SimpleRequestHeaders::from_request(&request)
    else {
        return ParsedRequest::Other;
    };

    let request_len = header_len + length;
    let Some(bytes) = bytes.get(..request_len) else {
        return ParsedRequest::Partial { has_headers: true };
    };

    let (_, body) = bytes.split_at(header_len);
    ParsedRequest::Simple(SimpleRequest { kind, key, host, authorization, body, bytes })
}

/// The parsed request line and headers of a simple request.
struct SimpleRequestHeaders<'a> {
    kind: SimpleRequestKind<'a>,
    key: &'a str,
    host: &'a [u8],
    authorization: Option<&'a [u8]>,
    /// The length of the body.
    length: usize,
}

impl<'a> SimpleRequestHeaders<'a> {
    /// Returns `None` if the request is not simple.
    fn from_request(request: &httparse::Request<'_, 'a>) -> Option<Self> {
        let method = request.method?;
        let key = key_in_target(request.path?)?;
        let is_http_1_1 = request.version == Some(1);
        if !is_http_1_1 || !matches!(method, "GET" | "PUT" | "PATCH" | "DELETE") {
            return None;
        }

        let summary = HeaderSummary::scan(request.headers).ok()?;
        let length = summary.content_length.unwrap_or(0);

        if method == "GET" && length > 0 {
            return None;
        }

        // Unless `needs_handler` is set, a `Content-Type` can only be JSON.
        let kind = if summary.needs_handler {
            SimpleRequestKind::General
        } else if method == "GET" && summary.write_headers == WriteHeaders::default() {
            SimpleRequestKind::Get
        } else if method == "PUT" && summary.has_content_type {
            SimpleRequestKind::Put(summary.write_headers)
        } else {
            SimpleRequestKind::General
        };
        Some(Self { kind, key, host: summary.host?, authorization: summary.authorization, length })
    }
}

/// Returns the percent-encoded key of a request target. Returns `None` if the target has no key,
/// has a query parameter other than the common ones, or contains an ambiguous byte.
fn key_in_target(target: &str) -> Option<&str> {
    // Any other query parameter stays in `path`, where its `?` counts as an ambiguous byte.
    let path_len = trim_common_parameters(target).len();
    let (path, query) = target.split_at_checked(path_len)?;
    let key = path.strip_prefix(KV)?;

    let mut after_question_mark = query.bytes().skip(1);
    let is_simple = !key.is_empty()
        && key.bytes().all(is_unambiguous_path_byte)
        && after_question_mark.all(|byte| byte == b'&' || is_unambiguous_path_byte(byte));
    is_simple.then_some(key)
}

/// Returns whether all URL parsers interpret this path byte in the same way.
const fn is_unambiguous_path_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(
            byte,
            b'-' | b'.' | b'_' | b'~' | b':' | b'/' | b'%' | b'@' | b'+' | b',' | b'=' | b'!'
        )
}

impl SimpleRequest<'_> {
    /// Converts this request to the type that the regular handlers accept.
    pub(super) fn to_http_request(&self) -> Option<Request<Body>> {
        let mut fields = [httparse::EMPTY_HEADER; HEADER_COUNT_MAX];
        let mut parsed = httparse::Request::new(&mut fields);
        parsed.parse(self.bytes).ok()?;

        let mut headers = HeaderMap::with_capacity(parsed.headers.len());
        for Header { name, value } in parsed.headers.iter() {
            headers.append(
                HeaderName::from_bytes(name.as_bytes()).ok()?,
                HeaderValue::from_bytes(value).ok()?,
            );
        }

        let body =
            if self.body.is_empty() { Body::empty() } else { Body::from(self.body.to_vec()) };
        let mut request = Request::new(body);
        *request.method_mut() = Method::from_bytes(parsed.method?.as_bytes()).ok()?;
        *request.uri_mut() = Uri::try_from(parsed.path?).ok()?;
        *request.headers_mut() = headers;
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(head: &str, body: &str) -> Option<SimpleRequestKind<'static>> {
        let bytes: &str = format!("{}\r\n\r\n{body}", head.replace('\n', "\r\n")).leak();
        match parse(bytes.as_bytes()) {
            ParsedRequest::Simple(simple) => {
                assert_eq!(
                    (simple.body, simple.bytes.len()),
                    (body.as_bytes(), bytes.len()),
                    "{head}"
                );
                Some(simple.kind)
            }
            ParsedRequest::Partial { .. } | ParsedRequest::Other => None,
        }
    }

    #[test]
    fn requests_from_common_clients_use_the_fast_path() {
        let get = "GET /kv-store/v1/kv/user:1/ HTTP/1.1\nHost: localhost:8000";
        for (head, body, expected) in [
            (get.to_owned(), "", Some(SimpleRequestKind::Get)),
            (get.replace("/ ", "/?format=json&_=17 "), "", Some(SimpleRequestKind::Get)),
            (
                format!("{get}\nUser-Agent: curl/7.88.1\nAccept: */*"),
                "",
                Some(SimpleRequestKind::Get),
            ),
            (
                format!(
                    "{get}\nAccept-Encoding: identity\nConnection: keep-alive\n\
                     Authorization: Bearer a"
                ),
                "",
                Some(SimpleRequestKind::Get),
            ),
            (format!("{get}\nIf-None-Match: \"5\""), "", Some(SimpleRequestKind::General)),
            (format!("{get}\nX-Request-ID: 5"), "", Some(SimpleRequestKind::General)),
            (
                "DELETE /kv-store/v1/kv/a HTTP/1.1\nHost: x".to_owned(),
                "",
                Some(SimpleRequestKind::General),
            ),
        ] {
            assert_eq!(kind(&head, body), expected, "{head}");
        }
    }

    #[test]
    fn put_needs_no_handler_for_the_headers_of_the_clients() {
        let put = "PUT /kv-store/v1/kv/a%2Fb/ HTTP/1.1\nhost: x\ncontent-type: application/json\n\
         content-length: 13";
        let direct = |idempotency_key, prefers_minimal| {
            SimpleRequestKind::Put(WriteHeaders { idempotency_key, prefers_minimal })
        };
        for (headers, expected) in [
            ("", direct(None, false)),
            ("\nIdempotency-Key: 5", direct(Some(b"5"), false)),
            ("\nidempotency-key: 5\nPrefer: return=minimal", direct(Some(b"5"), true)),
            ("\nIdempotency-Key: 5\nIdempotency-Key: 5", SimpleRequestKind::General),
            ("\nPrefer: return=representation\nPrefer: return=minimal", SimpleRequestKind::General),
        ] {
            assert_eq!(kind(&format!("{put}{headers}"), r#"{"value":"a"}"#), Some(expected));
        }
    }

    #[test]
    fn ambiguous_framing_is_left_to_hyper() {
        let get = "GET /kv-store/v1/kv/a/ HTTP/1.1";
        for head in [
            "GET /kv-store/v1/kv/a/ HTTP/1.0\nHost: x".to_owned(),
            get.to_owned(),
            format!("{get}\nHost: x\nHost: x"),
            format!("{get}\nHost: x\nContent-Length: 1"),
            format!("{get}\nHost: x\nContent-Length: 0\nContent-Length: 0"),
            format!("{get}\nHost: x\nContent-Length: +0"),
            format!("{get}\nHost: x\nTransfer-Encoding: chunked"),
            format!("{get}\nHost: x\nConnection: close"),
            format!("{get}\nHost: x\nConnection: keep-alive, te"),
            format!("{get}\nHost: x\nExpect: 100-continue"),
            format!("{get}\nHost: x\nUpgrade: h2c"),
            format!("{get}\nHost: x\nA: b\n c"),
            format!("{get}\nHost : x"),
            "GET http://x/kv-store/v1/kv/a/ HTTP/1.1\nHost: x".to_owned(),
            "GET /kv-store/v1/kv/a/?raw=true HTTP/1.1\nHost: x".to_owned(),
            "GET /kv-store/v1/kv/ HTTP/1.1\nHost: x".to_owned(),
            "POST /kv-store/v1/kv/batch/ HTTP/1.1\nHost: x\nContent-Length: 0".to_owned(),
            "HEAD /kv-store/v1/kv/a/ HTTP/1.1\nHost: x".to_owned(),
        ] {
            assert_eq!(kind(&head, ""), None, "{head}");
        }
    }

    #[test]
    fn incomplete_request_is_reported_as_partial() {
        let whole = b"PUT /kv-store/v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}";
        for end in 0..whole.len() {
            assert_eq!(
                parse(&whole[..end]),
                ParsedRequest::Partial { has_headers: end + 2 >= whole.len() },
                "{end} bytes"
            );
        }
        assert_eq!(
            parse(b"PUT /kv-store/v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5000\r\n\r\n"),
            ParsedRequest::Other
        );
        assert_eq!(parse(b"\x16\x03\x01"), ParsedRequest::Other, "TLS");
    }
}
