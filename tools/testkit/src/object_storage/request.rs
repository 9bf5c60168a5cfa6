//! `Request`: the head of an HTTP request to object storage.

use std::io::BufRead;

use anyhow::{Context, Result, ensure};

/// A request without its body.
#[derive(Debug, Clone)]
pub struct Request {
    /// Such as `PUT`.
    pub method: String,
    /// Path and query.
    pub target: String,
    headers: Vec<(String, String)>,
}

impl Request {
    /// A header by its name in lower case; empty where there is none.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value)
    }

    /// Whether it lists a bucket.
    #[must_use]
    pub fn is_list(&self) -> bool {
        self.target.contains("list-type=")
    }

    /// The length of its body.
    #[must_use]
    pub fn length(&self) -> usize {
        self.header("content-length").parse().unwrap_or(0)
    }

    /// Reads a head, and returns it with its bytes.
    pub(super) fn read(reader: &mut impl BufRead) -> Result<(Self, Vec<u8>)> {
        let mut bytes = Vec::new();
        while !bytes.ends_with(b"\r\n\r\n") {
            ensure!(reader.read_until(b'\n', &mut bytes)? > 0, "the client has gone");
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut parsed = httparse::Request::new(&mut headers);
        parsed.parse(&bytes)?;
        let headers = parsed.headers.iter().map(|header| {
            (header.name.to_ascii_lowercase(), String::from_utf8_lossy(header.value).into())
        });
        let (method, target) = parsed.method.zip(parsed.path).context("a request line")?;
        Ok((
            Self { method: method.into(), target: target.into(), headers: headers.collect() },
            bytes,
        ))
    }
}
