//! An incremental parser for HTTP/1.1 and RESP responses. It finds the end of a response and checks its status, and skips the rest.

use anyhow::{Context, Result, bail};

/// The maximum number of headers in a response.
const HEADERS_MAX: usize = 32;
/// The maximum length of a response in an error message.
const SHOWN_BYTES: usize = 300;

/// The wire protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    /// The Redis protocol without pipelining: one value per response, and no arrays.
    Resp,
}

/// Parses the responses on one connection, one after the other.
#[derive(Debug)]
pub(super) struct Reader {
    protocol: Protocol,
    state: ParserState,
    /// An incomplete head or chunk size.
    pending: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParserState {
    Head,
    /// The bytes left of the body.
    Body(usize),
    ChunkSize,
    /// The bytes left of the chunk and its trailing line break.
    Chunk(usize),
    /// The trailer section after the last chunk.
    Trailer,
}

/// A parser step: the bytes consumed and the next state, which is `None` at the end of the response. `None` needs more bytes.
type Step = Option<(usize, Option<ParserState>)>;

impl Reader {
    pub(super) const fn new(protocol: Protocol) -> Self {
        Self { protocol, state: ParserState::Head, pending: Vec::new() }
    }

    /// Parses received bytes. Returns whether the response is complete.
    ///
    /// # Errors
    /// The response has an error status or is malformed, or more bytes follow it.
    pub(super) fn feed(&mut self, arrived: &[u8]) -> Result<bool> {
        if self.pending.is_empty() {
            return self.advance(arrived);
        }
        let mut whole = std::mem::take(&mut self.pending);
        whole.extend_from_slice(arrived);
        self.advance(&whole)
    }

    fn advance(&mut self, mut bytes: &[u8]) -> Result<bool> {
        while !bytes.is_empty() {
            let Some((used, next)) = self.step(bytes)? else {
                self.pending.extend_from_slice(bytes);
                return Ok(false);
            };
            bytes = bytes.get(used..).unwrap_or_default();
            let Some(next) = next else {
                self.state = ParserState::Head;
                if !bytes.is_empty() {
                    bail!("bytes after the end of a response: {}", shown(bytes));
                }
                return Ok(true);
            };
            self.state = next;
        }
        Ok(false)
    }

    fn step(&self, bytes: &[u8]) -> Result<Step> {
        match self.state {
            ParserState::Head if self.protocol == Protocol::Http => http_head(bytes),
            ParserState::Head => resp_head(bytes),
            ParserState::Body(left) => Ok(Some(part(bytes, left, ParserState::Body, None))),
            ParserState::Chunk(left) => {
                Ok(Some(part(bytes, left, ParserState::Chunk, Some(ParserState::ChunkSize))))
            }
            ParserState::ChunkSize => match httparse::parse_chunk_size(bytes) {
                Ok(httparse::Status::Complete((used, 0))) => {
                    Ok(Some((used, Some(ParserState::Trailer))))
                }
                Ok(httparse::Status::Complete((used, size))) => {
                    Ok(Some((used, Some(ParserState::Chunk(usize::try_from(size)? + 2)))))
                }
                Ok(httparse::Status::Partial) => Ok(None),
                Err(_) => bail!("invalid chunk size: {}", shown(bytes)),
            },
            ParserState::Trailer => {
                let line = bytes.iter().position(|byte| *byte == b'\n');
                Ok(line.map(|at| (at + 1, (at > 1).then_some(ParserState::Trailer))))
            }
        }
    }
}

/// Consumes up to `left` bytes: the state is `more` until all have arrived, and `then` after that.
fn part(
    bytes: &[u8],
    left: usize,
    more: fn(usize) -> ParserState,
    then: Option<ParserState>,
) -> (usize, Option<ParserState>) {
    match left.checked_sub(bytes.len()) {
        None | Some(0) => (left, then),
        Some(rest) => (bytes.len(), Some(more(rest))),
    }
}

fn http_head(bytes: &[u8]) -> Result<Step> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let parsed =
        head.parse(bytes).with_context(|| format!("invalid HTTP response: {}", shown(bytes)))?;
    let httparse::Status::Complete(used) = parsed else { return Ok(None) };
    if !matches!(head.code, Some(200 | 201)) {
        bail!("answered {}: {}", head.code.unwrap_or_default(), shown(bytes));
    }
    let value = |name: &str| {
        head.headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case(name))
            .map(|header| header.value)
    };
    if let Some(length) = value("content-length") {
        let length: usize =
            std::str::from_utf8(length)?.trim().parse().context("invalid Content-Length")?;
        return Ok(Some((used, (length > 0).then_some(ParserState::Body(length)))));
    }
    match value("transfer-encoding") {
        Some(coding) if coding.eq_ignore_ascii_case(b"chunked") => {
            Ok(Some((used, Some(ParserState::ChunkSize))))
        }
        _ => bail!("a response without a length: {}", shown(bytes)),
    }
}

fn resp_head(bytes: &[u8]) -> Result<Step> {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let line = bytes.get(..end).unwrap_or_default().trim_ascii_end();
    match line.split_first() {
        Some((b'+' | b':', _)) => Ok(Some((end + 1, None))),
        // A missing key has the length -1. It is an error, since a workload must read existing keys.
        Some((b'$', length)) => {
            let length =
                std::str::from_utf8(length).ok().and_then(|text| text.parse::<usize>().ok());
            let length =
                length.with_context(|| format!("Redis has no such value: {}", shown(bytes)))?;
            Ok(Some((end + 1, Some(ParserState::Body(length + 2)))))
        }
        _ => bail!("Redis answered {}", shown(bytes)),
    }
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..SHOWN_BYTES).unwrap_or(bytes)).escape_debug().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: a/b\r\nContent-Length: 5\r\n\r\nhello";
    const EMPTY: &[u8] = b"HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n";
    const CHUNKED: &[u8] =
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n1A\r\nabcdefghijklmnopqrstuvwxyz\r\n0\r\n\r\n";
    const TRAILED: &[u8] =
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nA: b\r\n\r\n";

    #[test]
    fn an_answer_ends_where_it_ends_however_it_is_cut() {
        let resp: [&[u8]; 3] = [b"+OK\r\n", b"$3\r\na\nb\r\n", b"$0\r\n\r\n"];
        let http = [PLAIN, EMPTY, CHUNKED, TRAILED].map(|answer| (Protocol::Http, answer));
        for (protocol, answer) in
            http.into_iter().chain(resp.map(|answer| (Protocol::Resp, answer)))
        {
            for cut in 1..answer.len() {
                let mut reader = Reader::new(protocol);
                let shown = String::from_utf8_lossy(answer);
                assert!(!reader.feed(&answer[..cut]).unwrap(), "{shown} cut at {cut}");
                assert!(reader.feed(&answer[cut..]).unwrap(), "{shown} cut at {cut}");
                assert!(reader.feed(answer).unwrap(), "the next one after {shown} cut at {cut}");
            }
            let mut reader = Reader::new(protocol);
            let ends: Vec<bool> =
                answer.iter().map(|byte| reader.feed(&[*byte]).unwrap()).collect();
            assert_eq!(ends.iter().position(|whole| *whole), Some(answer.len() - 1));
        }
    }

    #[test]
    fn what_is_no_success_is_an_error_that_shows_it() {
        for (protocol, answer) in [
            (Protocol::Http, &b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"[..]),
            (Protocol::Http, b"HTTP/1.1 200 OK\r\n\r\n"),
            (Protocol::Http, b"-ERR no\r\n"),
            (Protocol::Resp, b"-ERR no\r\n"),
            (Protocol::Resp, b"$-1\r\n"),
            (Protocol::Resp, b"+OK\r\n+OK\r\n"),
        ] {
            let error = Reader::new(protocol).feed(answer).unwrap_err();
            assert!(!format!("{error:#}").is_empty());
        }
        let error = Reader::new(Protocol::Http)
            .feed(b"HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\ngone")
            .unwrap_err();
        assert!(error.to_string().contains("404") && error.to_string().contains("gone"), "{error}");
    }
}
