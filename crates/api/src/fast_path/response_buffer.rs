//! Serializes short fast-path responses into a single buffer, with the headers in the same order as
//! hyper would send them.

use std::{
    cell::RefCell,
    io::Write as _,
    time::{Duration, Instant},
};

use http::{StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use kvstore_net::ConnectionCloser;
use kvstore_types::{Entry, Key};

use crate::{
    request::key, response::Response, serializers::entry::write_entry, time::http_date_now,
};

/// Longer bodies are left to hyper, which streams them.
const BODY_BYTES_MAX: u64 = 16 << 10;
/// The capacity that each buffer retains between responses. It is not charged to the memory budget.
const RETAINED_BYTES_MAX: usize = 8 << 10;
/// The space reserved for the status line and the headers of a response that contains an entry.
const HEADERS_CAPACITY_BYTES: usize = 512;

/// What a request did with the entry in its response.
#[derive(Clone, Copy)]
pub(super) enum EntryAction<'a> {
    Read,
    Stored { key: &'a Key, created: bool, is_minimal: bool },
}

/// Serialized responses that will be sent in one write.
pub(super) struct ResponseBuffer<'a> {
    closer: &'a ConnectionCloser,
    pub(super) bytes: Vec<u8>,
    /// Whether the last response contains `Connection: close`.
    pub(super) closes_connection: bool,
    /// Scratch space for serializing a body.
    body: Vec<u8>,
}

impl<'a> ResponseBuffer<'a> {
    pub(super) const fn new(closer: &'a ConnectionCloser) -> Self {
        Self { closer, bytes: Vec::new(), closes_connection: false, body: Vec::new() }
    }

    /// Appends a response that contains `entry`.
    pub(super) fn push_entry(&mut self, entry: &Entry, action: EntryAction<'_>) {
        let mut body = std::mem::take(&mut self.body);
        write_entry(&mut body, entry);

        self.bytes.reserve(HEADERS_CAPACITY_BYTES + body.len());
        write_entry_headers(&mut self.bytes, entry, action);
        self.finish_headers(Some(body.len()));
        self.bytes.extend_from_slice(&body);

        body.clear();
        body.shrink_to(RETAINED_BYTES_MAX);
        self.body = body;
    }

    /// Empties the buffer after its contents have been sent.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES_MAX);
    }

    /// Returns whether `push_response` can buffer a response. hyper must send a response that is
    /// long or that closes the connection.
    pub(super) fn accepts(response: &Response) -> bool {
        let Some(length) = response.body().size_hint().exact() else { return false };
        length <= BODY_BYTES_MAX && !response.headers().contains_key(header::CONNECTION)
    }

    /// Appends a response from a regular handler.
    pub(super) async fn push_response(
        &mut self,
        response: Response,
    ) -> Result<(), axum_core::Error> {
        let (head, body) = response.into_parts();
        let body = body.collect().await?.to_bytes();

        // Writing to a `Vec` cannot fail.
        let _ = write!(self.bytes, "HTTP/1.1 {}\r\n", head.status);
        for (name, value) in &head.headers {
            write_header(&mut self.bytes, name.as_str(), value.as_bytes());
        }
        let has_length = !matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        self.finish_headers(has_length.then_some(body.len()));

        self.bytes.extend_from_slice(&body);
        Ok(())
    }

    /// Appends the headers common to all responses and the blank line that ends the headers.
    fn finish_headers(&mut self, length: Option<usize>) {
        let out = &mut self.bytes;
        if self.closer.is_draining() {
            self.closes_connection = true;
            write_header(out, "connection", b"close");
        }

        if let Some(length) = length {
            out.extend_from_slice(b"content-length: ");
            write_number(out, length as u64);
            out.extend_from_slice(b"\r\n");
        }

        out.extend_from_slice(b"date: ");
        write_date(out);
        out.extend_from_slice(b"\r\n\r\n");
    }
}

/// Writes the status line and the headers that describe `entry`.
fn write_entry_headers(out: &mut Vec<u8>, entry: &Entry, action: EntryAction<'_>) {
    out.extend_from_slice(match action {
        EntryAction::Stored { created: true, .. } => b"HTTP/1.1 201 Created\r\n",
        EntryAction::Read | EntryAction::Stored { created: false, .. } => b"HTTP/1.1 200 OK\r\n",
    });

    // Caches do not know an entry's TTL, so they must not store an entry that expires.
    let is_cacheable = entry.header.expires_at.is_none();
    out.extend_from_slice(if is_cacheable {
        b"cache-control: no-cache\r\n"
    } else {
        b"cache-control: no-store\r\n"
    });
    out.extend_from_slice(b"vary: Accept\r\ncontent-type: application/json\r\netag: \"");
    write_number(out, entry.header.revision.0);
    out.extend_from_slice(b"\"\r\n");

    let EntryAction::Stored { key, created, is_minimal } = action else { return };
    if is_minimal {
        write_header(out, "preference-applied", b"return=minimal");
    }
    if created && let Some(location) = key::location(key) {
        write_header(out, "location", location.as_bytes());
    }
    if let Some(encoded_key) = key::header_value(key) {
        write_header(out, "kv-key", encoded_key.as_bytes());
    }
}

fn write_header(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn write_number(out: &mut Vec<u8>, number: u64) {
    // Writing to a `Vec` cannot fail.
    let _ = write!(out, "{number}");
}

fn write_date(out: &mut Vec<u8>) {
    /// How long a formatted date is reused.
    const CACHE_DURATION: Duration = Duration::from_millis(500);
    thread_local! {
        static CACHED_DATE: RefCell<(Option<Instant>, String)> =
            const { RefCell::new((None, String::new())) };
    }

    CACHED_DATE.with_borrow_mut(|(formatted_at, text)| {
        let is_stale = formatted_at.is_none_or(|time| time.elapsed() >= CACHE_DURATION);
        if is_stale {
            *text = http_date_now();
            *formatted_at = Some(Instant::now());
        }
        out.extend_from_slice(text.as_bytes());
    });
}

#[cfg(test)]
mod tests {
    use kvstore_types::{Header, Revision, Timestamp, Value};

    use super::*;

    #[test]
    fn buffers_shrink_after_a_large_response() {
        let (at, closer) = (Timestamp::ZERO, ConnectionCloser::default());
        let header = Header {
            version: 1,
            revision: Revision(1),
            created_at: at,
            updated_at: at,
            expires_at: None,
            value_len: 4_096,
        };
        let entry = Entry::new(Key::new("a").unwrap(), header, Value::from("\u{1}".repeat(4_096)));
        let mut responses = ResponseBuffer::new(&closer);
        responses.push_entry(&entry, EntryAction::Read);
        assert!(responses.bytes.len() > 3 * RETAINED_BYTES_MAX, "every byte should be escaped");
        responses.clear();
        assert!(responses.bytes.capacity().max(responses.body.capacity()) <= RETAINED_BYTES_MAX);
    }
}
