//! One HTTP request and its answer, byte for byte: a client library would correct what a request gets wrong on purpose.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::TcpStream,
};

use crate::support::running::DEADLINE;

/// An answer, its headers in lower case.
pub(super) struct RawResponse {
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Vec<u8>,
}

/// Sends a request on a connection of its own. `line` is the method and the path.
pub(super) fn send(
    url: &str,
    line: &str,
    headers: &BTreeMap<String, String>,
    body: Option<&[u8]>,
) -> RawResponse {
    let mut header_block = format!("{line} HTTP/1.1\r\nConnection: close\r\n");
    if !headers.contains_key("Host") {
        header_block.push_str("Host: localhost\r\n");
    }
    for (name, value) in headers {
        header_block.push_str(&format!("{name}: {value}\r\n"));
    }
    if body.is_some() || ["PUT ", "POST ", "PATCH "].iter().any(|method| line.starts_with(method)) {
        header_block.push_str(&format!("Content-Length: {}\r\n", body.unwrap_or_default().len()));
    }
    header_block.push_str("\r\n");
    let mut stream =
        TcpStream::connect(url.trim_start_matches("http://")).expect("the server listens");
    stream.set_read_timeout(Some(DEADLINE)).expect("a time-out can be set");
    // The server may answer and close before it has taken everything.
    let _ = stream.write_all(&[header_block.as_bytes(), body.unwrap_or_default()].concat());
    let mut response = Vec::new();
    let read_result = stream.read_to_end(&mut response);
    let (header_block, rest) = split_once(&response, b"\r\n\r\n")
        .ok_or_else(|| format!("{line:.200} was not answered: {read_result:?}"))
        .expect("an answer");
    parse(&String::from_utf8_lossy(header_block), rest)
}

/// What comes before a mark and after it.
fn split_once<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let index = bytes.windows(separator.len()).position(|part| part == separator)?;
    Some((bytes.get(..index)?, bytes.get(index + separator.len()..)?))
}

fn parse(header_block: &str, rest: &[u8]) -> RawResponse {
    let mut lines = header_block.lines();
    let status =
        lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok()).expect("a status");
    let headers = lines.filter_map(|line| line.split_once(':'));
    let headers: BTreeMap<_, _> =
        headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())).collect();
    let is_chunked = headers.get("transfer-encoding").is_some_and(|encoding| encoding == "chunked");
    RawResponse {
        status,
        body: if is_chunked { decode_chunked(rest) } else { rest.to_vec() },
        headers,
    }
}

fn decode_chunked(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let (size, after) = split_once(rest, b"\r\n").expect("the size of a chunk");
        let size = std::str::from_utf8(size)
            .ok()
            .and_then(|size| usize::from_str_radix(size, 16).ok())
            .expect("a size");
        if size == 0 {
            return body;
        }
        let (chunk, after) = after.split_at_checked(size).expect("a whole chunk");
        body.extend_from_slice(chunk);
        rest = after.strip_prefix(b"\r\n").expect("the end of a chunk");
    }
}
