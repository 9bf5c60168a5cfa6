//! Decides from the headers of a request how the fast path can execute it. Each header has one of
//! three effects:
//!
//! - It requires hyper, like `Transfer-Encoding`.
//! - It requires a regular handler, like `If-Match` or any unknown header.
//! - The fast path interprets it, like `Host`, or ignores it, like `User-Agent`.

use httparse::Header;

/// The maximum length of a body.
const BODY_BYTES_MAX: usize = 4 << 10;
/// The number of decimal digits in `BODY_BYTES_MAX`.
const LENGTH_DIGITS_MAX: usize = 4;

/// Headers that clients and proxies commonly send and that do not affect the response.
const IGNORED_HEADERS: [&str; 13] = [
    "user-agent",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "pragma",
    "priority",
    "sec-fetch-mode",
    "traceparent",
    "tracestate",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-real-ip",
];
/// Headers that affect hyper's message framing or connection handling and that this parser does not
/// interpret.
const FRAMING_HEADERS: [&str; 7] =
    ["transfer-encoding", "expect", "upgrade", "te", "trailer", "keep-alive", "proxy-connection"];

/// The information that the fast path needs from the headers of a request.
#[derive(Default)]
pub(super) struct HeaderSummary<'a> {
    pub(super) host: Option<&'a [u8]>,
    pub(super) authorization: Option<&'a [u8]>,
    pub(super) content_length: Option<usize>,
    /// Whether the request has a `Content-Type`. A type other than JSON also sets `needs_handler`.
    pub(super) has_content_type: bool,
    pub(super) write_headers: WriteHeaders<'a>,
    /// Whether the request has a header that only the regular handlers interpret.
    pub(super) needs_handler: bool,
}

/// The optional headers of a PUT that the fast path interprets, because the clients send them with
/// every put.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct WriteHeaders<'a> {
    pub(super) idempotency_key: Option<&'a [u8]>,
    /// Whether the request has `Prefer: return=minimal`.
    pub(super) prefers_minimal: bool,
}

/// The error for a header that only hyper can handle.
pub(super) struct NeedsHyper;

impl<'a> HeaderSummary<'a> {
    pub(super) fn scan(headers: &[Header<'a>]) -> Result<Self, NeedsHyper> {
        let mut summary = Self::default();
        for &Header { name, value } in headers {
            summary.add(name, value)?;
        }
        Ok(summary)
    }

    #[inline]
    fn add(&mut self, name: &str, value: &'a [u8]) -> Result<(), NeedsHyper> {
        if name.eq_ignore_ascii_case("host") {
            if self.host.is_some() {
                return Err(NeedsHyper);
            }
            self.host = Some(value);
        } else if name.eq_ignore_ascii_case("content-length") {
            if self.content_length.is_some() {
                return Err(NeedsHyper);
            }
            self.content_length = Some(parse_content_length(value).ok_or(NeedsHyper)?);
        } else if name.eq_ignore_ascii_case("connection") {
            if !value.eq_ignore_ascii_case(b"keep-alive") {
                return Err(NeedsHyper);
            }
        } else if FRAMING_HEADERS.iter().any(|known| name.eq_ignore_ascii_case(known)) {
            return Err(NeedsHyper);
        } else {
            self.add_application_header(name, value);
        }
        Ok(())
    }

    /// Adds a header that never requires hyper, but may require a regular handler.
    #[inline]
    fn add_application_header(&mut self, name: &str, value: &'a [u8]) {
        if name.eq_ignore_ascii_case("authorization") {
            let is_repeated = self.authorization.is_some();
            self.needs_handler |= is_repeated;
            self.authorization = Some(value);
        } else if name.eq_ignore_ascii_case("content-type") {
            let is_repeated = self.has_content_type;
            self.needs_handler |= is_repeated || value != b"application/json";
            self.has_content_type = true;
        } else if name.eq_ignore_ascii_case("accept") {
            let selects_json = value == b"*/*" || value == b"application/json";
            self.needs_handler |= !selects_json;
        } else if name.eq_ignore_ascii_case("idempotency-key") {
            let is_repeated = self.write_headers.idempotency_key.is_some();
            self.needs_handler |= is_repeated;
            self.write_headers.idempotency_key = Some(value);
        } else if name.eq_ignore_ascii_case("prefer") {
            self.needs_handler |= value != b"return=minimal";
            self.write_headers.prefers_minimal = true;
        } else {
            let is_ignored = IGNORED_HEADERS.iter().any(|known| name.eq_ignore_ascii_case(known));
            self.needs_handler |= !is_ignored;
        }
    }
}

/// Returns `None` unless `digits` is a plain number of at most `BODY_BYTES_MAX`.
fn parse_content_length(digits: &[u8]) -> Option<usize> {
    if !(1..=LENGTH_DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    let length = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (length <= BODY_BYTES_MAX).then_some(length)
}
