//! Parses the request line and headers of an HTTP request to object storage.

use std::io::BufRead;

use anyhow::{Context, Result, ensure};

/// A request without its body.
#[derive(Debug, Clone)]
pub struct StorageRequest {
    /// The HTTP method, such as `PUT`.
    pub method: String,
    /// The path and query string.
    pub target: String,
    headers: Vec<(String, String)>,
}

impl StorageRequest {
    /// Returns the value of a header, or an empty string if it is missing. `name` must be in
    /// lowercase.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value)
    }

    /// Returns whether the request lists a bucket.
    #[must_use]
    pub fn is_list(&self) -> bool {
        self.target.contains("list-type=")
    }

    /// Returns the length of the body.
    #[must_use]
    pub fn length(&self) -> usize {
        self.header("content-length").parse().unwrap_or(0)
    }

    /// Reads the request line and headers, and returns them both parsed and as raw bytes.
    pub(super) fn read(reader: &mut impl BufRead) -> Result<(Self, Vec<u8>)> {
        let mut bytes = Vec::new();
        while !bytes.ends_with(b"\r\n\r\n") {
            ensure!(reader.read_until(b'\n', &mut bytes)? > 0, "the client disconnected");
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut parsed = httparse::Request::new(&mut headers);
        parsed.parse(&bytes)?;
        let headers = parsed.headers.iter().map(|header| {
            (header.name.to_ascii_lowercase(), String::from_utf8_lossy(header.value).into())
        });
        let (method, target) =
            parsed.method.zip(parsed.path).context("the request has no request line")?;
        Ok((
            Self { method: method.into(), target: target.into(), headers: headers.collect() },
            bytes,
        ))
    }
}
