//! An incremental parser for HTTP/1.1 and RESP responses. It only checks the status and finds the
//! end of each response.

use anyhow::{Context, Result, bail};

/// The maximum number of headers in a response.
const HEADERS_MAX: usize = 32;
/// The maximum number of response bytes that an error message quotes.
const EXCERPT_BYTES: usize = 300;

/// The wire protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WireProtocol {
    Http,
    /// The Redis protocol, limited to one non-array reply at a time.
    Resp,
}

/// Parses the successive responses on one connection.
#[derive(Debug)]
pub(super) struct ResponseParser {
    protocol: WireProtocol,
    state: HttpParserState,
    /// Buffered bytes of incomplete headers or an incomplete chunk size.
    pending: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HttpParserState {
    Headers,
    /// The number of body bytes that remain.
    Body(usize),
    ChunkSize,
    /// The number of bytes that remain in the chunk, including its trailing line break.
    Chunk(usize),
    /// The trailer section after the last chunk.
    Trailer,
}

/// The result of one parser step, which is the number of bytes consumed and the next state. The
/// next state is `None` at the end of the response. The whole result is `None` if more input is
/// needed.
type ParseStep = Option<(usize, Option<HttpParserState>)>;

impl ResponseParser {
    pub(super) const fn new(protocol: WireProtocol) -> Self {
        Self { protocol, state: HttpParserState::Headers, pending: Vec::new() }
    }

    /// Parses received bytes and returns whether the response is complete.
    ///
    /// # Errors
    /// Fails if the response has an error status, is malformed, or is followed by more bytes.
    pub(super) fn feed(&mut self, arrived: &[u8]) -> Result<bool> {
        if self.pending.is_empty() {
            return self.advance(arrived);
        }
        let mut combined = std::mem::take(&mut self.pending);
        combined.extend_from_slice(arrived);
        self.advance(&combined)
    }

    fn advance(&mut self, mut bytes: &[u8]) -> Result<bool> {
        while !bytes.is_empty() {
            let Some((used, next)) = self.step(bytes)? else {
                self.pending.extend_from_slice(bytes);
                return Ok(false);
            };
            bytes = bytes.get(used..).unwrap_or_default();
            let Some(next) = next else {
                self.state = HttpParserState::Headers;
                if !bytes.is_empty() {
                    bail!("unexpected bytes after the end of a response: {}", excerpt(bytes));
                }
                return Ok(true);
            };
            self.state = next;
        }
        Ok(false)
    }

    fn step(&self, bytes: &[u8]) -> Result<ParseStep> {
        match self.state {
            HttpParserState::Headers if self.protocol == WireProtocol::Http => {
                parse_http_headers(bytes)
            }
            HttpParserState::Headers => parse_resp_header(bytes),
            HttpParserState::Body(remaining) => {
                Ok(Some(consume(bytes, remaining, HttpParserState::Body, None)))
            }
            HttpParserState::Chunk(remaining) => Ok(Some(consume(
                bytes,
                remaining,
                HttpParserState::Chunk,
                Some(HttpParserState::ChunkSize),
            ))),
            HttpParserState::ChunkSize => match httparse::parse_chunk_size(bytes) {
                Ok(httparse::Status::Complete((used, 0))) => {
                    Ok(Some((used, Some(HttpParserState::Trailer))))
                }
                Ok(httparse::Status::Complete((used, size))) => {
                    Ok(Some((used, Some(HttpParserState::Chunk(usize::try_from(size)? + 2)))))
                }
                Ok(httparse::Status::Partial) => Ok(None),
                Err(_) => bail!("invalid chunk size: {}", excerpt(bytes)),
            },
            HttpParserState::Trailer => {
                let line = bytes.iter().position(|byte| *byte == b'\n');
                Ok(line.map(|at| (at + 1, (at > 1).then_some(HttpParserState::Trailer))))
            }
        }
    }
}

/// Consumes up to `remaining` bytes. The next state is `more` until all of them have arrived, and
/// `then` afterward.
fn consume(
    bytes: &[u8],
    remaining: usize,
    more: fn(usize) -> HttpParserState,
    then: Option<HttpParserState>,
) -> (usize, Option<HttpParserState>) {
    match remaining.checked_sub(bytes.len()) {
        None | Some(0) => (remaining, then),
        Some(rest) => (bytes.len(), Some(more(rest))),
    }
}

fn parse_http_headers(bytes: &[u8]) -> Result<ParseStep> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let parsed = response
        .parse(bytes)
        .with_context(|| format!("invalid HTTP response: {}", excerpt(bytes)))?;
    let httparse::Status::Complete(used) = parsed else { return Ok(None) };
    if !matches!(response.code, Some(200 | 201)) {
        bail!("the server returned {}: {}", response.code.unwrap_or_default(), excerpt(bytes));
    }
    let value = |name: &str| {
        response
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case(name))
            .map(|header| header.value)
    };
    if let Some(length) = value("content-length") {
        let length: usize =
            std::str::from_utf8(length)?.trim().parse().context("invalid Content-Length")?;
        return Ok(Some((used, (length > 0).then_some(HttpParserState::Body(length)))));
    }
    match value("transfer-encoding") {
        Some(coding) if coding.eq_ignore_ascii_case(b"chunked") => {
            Ok(Some((used, Some(HttpParserState::ChunkSize))))
        }
        _ => bail!("the response has no length: {}", excerpt(bytes)),
    }
}

fn parse_resp_header(bytes: &[u8]) -> Result<ParseStep> {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let line = bytes.get(..end).unwrap_or_default().trim_ascii_end();
    match line.split_first() {
        Some((b'+' | b':', _)) => Ok(Some((end + 1, None))),
        // A missing key has length -1. That is an error because workloads must read existing keys.
        Some((b'$', length)) => {
            let length =
                std::str::from_utf8(length).ok().and_then(|text| text.parse::<usize>().ok());
            let length =
                length.with_context(|| format!("Redis returned no value: {}", excerpt(bytes)))?;
            Ok(Some((end + 1, Some(HttpParserState::Body(length + 2)))))
        }
        _ => bail!("Redis replied with {}", excerpt(bytes)),
    }
}

fn excerpt(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..EXCERPT_BYTES).unwrap_or(bytes)).escape_debug().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_LENGTH: &[u8] =
        b"HTTP/1.1 200 OK\r\nContent-Type: a/b\r\nContent-Length: 5\r\n\r\nhello";
    const EMPTY: &[u8] = b"HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n";
    const CHUNKED: &[u8] =
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n1A\r\nabcdefghijklmnopqrstuvwxyz\r\n0\r\n\r\n";
    const WITH_TRAILER: &[u8] =
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nA: b\r\n\r\n";

    #[test]
    fn response_end_is_found_for_every_split() {
        let resp: [&[u8]; 3] = [b"+OK\r\n", b"$3\r\na\nb\r\n", b"$0\r\n\r\n"];
        let http = [WITH_LENGTH, EMPTY, CHUNKED, WITH_TRAILER]
            .map(|response| (WireProtocol::Http, response));
        for (protocol, response) in
            http.into_iter().chain(resp.map(|response| (WireProtocol::Resp, response)))
        {
            for cut in 1..response.len() {
                let mut reader = ResponseParser::new(protocol);
                let excerpt = String::from_utf8_lossy(response);
                assert!(!reader.feed(&response[..cut]).unwrap(), "{excerpt} split at {cut}");
                assert!(reader.feed(&response[cut..]).unwrap(), "{excerpt} split at {cut}");
                assert!(
                    reader.feed(response).unwrap(),
                    "the response after {excerpt} split at {cut}"
                );
            }
            let mut reader = ResponseParser::new(protocol);
            let ends: Vec<bool> =
                response.iter().map(|byte| reader.feed(&[*byte]).unwrap()).collect();
            assert_eq!(ends.iter().position(|is_complete| *is_complete), Some(response.len() - 1));
        }
    }

    #[test]
    fn failed_or_malformed_response_is_an_error() {
        for (protocol, response) in [
            (WireProtocol::Http, &b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"[..]),
            (WireProtocol::Http, b"HTTP/1.1 200 OK\r\n\r\n"),
            (WireProtocol::Http, b"-ERR no\r\n"),
            (WireProtocol::Resp, b"-ERR no\r\n"),
            (WireProtocol::Resp, b"$-1\r\n"),
            (WireProtocol::Resp, b"+OK\r\n+OK\r\n"),
        ] {
            let error = ResponseParser::new(protocol).feed(response).unwrap_err();
            assert!(!format!("{error:#}").is_empty());
        }
        let error = ResponseParser::new(WireProtocol::Http)
            .feed(b"HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\ngone")
            .unwrap_err();
        assert!(error.to_string().contains("404") && error.to_string().contains("gone"), "{error}");
    }
}
