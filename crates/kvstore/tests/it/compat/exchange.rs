//! Sends raw HTTP requests and parses their responses. A client library is not used because it
//! would correct requests that are deliberately invalid.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::TcpStream,
};

use crate::support::running::DEADLINE;

/// An HTTP response with lowercase header names.
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

/// Sends a request over a new connection. `line` contains the method and the path.
pub(crate) fn send(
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
        TcpStream::connect(url.trim_start_matches("http://")).expect("the server is listening");
    stream.set_read_timeout(Some(DEADLINE)).expect("the timeout is set");
    // The server may respond and close the connection before it has read the whole request.
    let _ = stream.write_all(&[header_block.as_bytes(), body.unwrap_or_default()].concat());
    let mut response = Vec::new();
    let read_result = stream.read_to_end(&mut response);
    let (header_block, rest) = split_once(&response, b"\r\n\r\n")
        .ok_or_else(|| format!("no response to {line:.200}: {read_result:?}"))
        .expect("a response");
    parse(&String::from_utf8_lossy(header_block), rest)
}

/// Splits `bytes` at the first occurrence of `separator`.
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
        let (chunk, after) = after.split_at_checked(size).expect("a complete chunk");
        body.extend_from_slice(chunk);
        rest = after.strip_prefix(b"\r\n").expect("the end of a chunk");
    }
}
