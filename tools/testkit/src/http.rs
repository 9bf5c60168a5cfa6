//! Sends well-formed HTTP requests to servers on this machine, each on its own connection.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

/// Sends a request such as `GET /livez`, and returns the whole response with its headers. Each of
/// `headers` must end with CRLF.
///
/// # Errors
/// Returns an error if the connection fails, or makes no progress for `timeout`.
pub fn http_request(
    address: &str,
    request: &str,
    headers: &str,
    body: &[u8],
    timeout: Duration,
) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let length = body.len();
    let head = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n"
    );
    stream.write_all(&[head.as_bytes(), body].concat())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Returns the status code of a response, or 0 if it has none.
#[must_use]
pub fn http_status(response: &str) -> u16 {
    response.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0)
}
