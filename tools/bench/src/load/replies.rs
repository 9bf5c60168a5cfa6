//! Finds the end of a reply without decoding it, so that the generator needs little CPU time.

use anyhow::{Result, anyhow, bail, ensure};
use httparse::Status;

#[derive(Debug, Clone, Copy)]
pub(crate) enum WireProtocol {
    Http,
    Redis,
}

impl WireProtocol {
    /// Returns the length of the first reply, or `None` if it is incomplete. Fails if the reply is
    /// an error, because a server that rejects requests must not appear fast.
    pub(super) fn reply_length(self, input: &[u8]) -> Result<Option<usize>> {
        match self {
            Self::Http => http_length(input),
            Self::Redis => redis_length(input),
        }
    }
}

fn redis_length(input: &[u8]) -> Result<Option<usize>> {
    let mut rest = input;
    let mut missing = 1;
    while missing > 0 {
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let mut length = end + 1;
        match rest.split_at(end).0.trim_ascii_end() {
            [b'-', text @ ..] => bail!("a command failed: {}", text.escape_ascii()),
            [_, b'-', ..] => {}
            [b'$', digits @ ..] => length += parse_length(digits)? + 2,
            [b'*', digits @ ..] => missing += parse_length(digits)?,
            _ => {}
        }
        let Some(next) = rest.get(length..) else { return Ok(None) };
        rest = next;
        missing -= 1;
    }
    Ok(Some(input.len() - rest.len()))
}

fn http_length(input: &[u8]) -> Result<Option<usize>> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    let Status::Complete(mut length) = response.parse(input)? else { return Ok(None) };
    ensure!(matches!(response.code, Some(200..300)), "a request failed: {}", input.escape_ascii());
    let find = |name| response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    if let Some(header) = find("content-length") {
        length += parse_length(header.value)?;
    } else if find("transfer-encoding").is_some() {
        loop {
            let chunk = httparse::parse_chunk_size(input.get(length..).unwrap_or_default())
                .map_err(|error| anyhow!("{error}"))?;
            let Status::Complete((prefix, size)) = chunk else { return Ok(None) };
            length += prefix;
            if size == 0 {
                break;
            }
            length += usize::try_from(size)? + 2;
        }
        let mut trailers = [httparse::EMPTY_HEADER; 8];
        match httparse::parse_headers(input.split_at(length).1, &mut trailers)? {
            Status::Complete((bytes, _)) => length += bytes,
            Status::Partial => return Ok(None),
        }
    }
    Ok((length <= input.len()).then_some(length))
}

fn parse_length(digits: &[u8]) -> Result<usize> {
    Ok(std::str::from_utf8(digits)?.parse()?)
}
