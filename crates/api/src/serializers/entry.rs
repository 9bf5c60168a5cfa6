//! Serializes entries as JSON. Small responses use a single buffer. Large responses are streamed in
//! chunks so that a page of many megabytes is not held in memory twice.
//!
//! A *chunk* is one frame of the response body. A *segment* is a piece of one value that is encoded
//! in a single step. `ChunkedArrayBody` fills each chunk with whole small elements and with
//! segments of large values, so one value can span many chunks.
//!
//! A `reservation` is any value that keeps memory reserved in the server's budget until it is
//! dropped. This module never inspects it, and only keeps it alive while the bytes are being sent.

use std::{
    convert::Infallible,
    io::Write,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum_core::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use kvstore_types::{
    CollectionKind, Entry, Header, MediaType, keep_alive, limits::INLINE_VALUE_BYTES_MAX,
};
use percent_encoding::utf8_percent_encode;
use serde::Serialize;
use serde_json::ser::Formatter;

use super::time::write_time;
use crate::{operation::ELEMENTS, request::key::ENCODED};

/// A *paged* collection stores its elements separately, and its entry's value is only a *head* that
/// starts with these bytes. The JSON of such an entry gets an `elements_url`.
const PAGED_HEAD_START: &[u8] = b"{\"tree\":";
/// The approximate chunk size. A response up to this size is sent as a single buffer.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of value bytes that are encoded at a time. It is a multiple of three so that base64
/// segments can be joined without padding.
pub(super) const SEGMENT_BYTES: usize = 48 << 10;
/// The estimated size of an entry's JSON without its key, value and media type.
const ENTRY_OVERHEAD_BYTES: usize = 224;
/// The estimated size of the field `content_type` without the media type itself.
const MEDIA_TYPE_OVERHEAD_BYTES: usize = 24;

/// The start of an entry in the change feed.
const PUT_CHANGE_PREFIX: &[u8] = b"{\"type\":\"put\",";

/// A formatter that omits the quotes around a string, so that a long string can be written in
/// segments.
struct NoQuotes;

impl Formatter for NoQuotes {
    fn begin_string<W: ?Sized + Write>(&mut self, _: &mut W) -> std::io::Result<()> {
        Ok(())
    }

    fn end_string<W: ?Sized + Write>(&mut self, _: &mut W) -> std::io::Result<()> {
        Ok(())
    }
}

/// Appends a JSON-escaped string without the surrounding quotes.
pub(crate) fn write_escaped(out: &mut Vec<u8>, text: &str) {
    // Most strings need no escaping, and a branch-free scan followed by a copy is much faster than
    // the serializer.
    if !text.bytes().fold(false, |found, byte| found | needs_escape(byte)) {
        out.extend_from_slice(text.as_bytes());
        return;
    }

    // Serializing a string into a `Vec` cannot fail.
    let _ = text.serialize(&mut serde_json::Serializer::with_formatter(out, NoQuotes));
}

const fn needs_escape(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'"') | (byte == b'\\')
}

/// The representation of a value in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JsonValueEncoding {
    Text,
    Base64,
    /// The value is a JSON document and is embedded unchanged.
    Json,
}

/// Returns the encoding for an entry's value, or `None` if the value was not read.
fn encoding(entry: &Entry) -> Option<JsonValueEncoding> {
    let value = entry.value.as_deref()?;
    let is_json = entry.media_type.as_ref().is_some_and(MediaType::is_json);
    Some(match std::str::from_utf8(value) {
        Err(_) => JsonValueEncoding::Base64,
        Ok(text) if is_json && !text.is_empty() => JsonValueEncoding::Json,
        Ok(_) => JsonValueEncoding::Text,
    })
}

/// Writes the part of an entry that precedes its value.
fn write_before_value(out: &mut Vec<u8>, entry: &Entry, encoding: Option<JsonValueEncoding>) {
    out.extend_from_slice(b"\"key\":\"");
    write_escaped(out, entry.key.as_str());
    out.extend_from_slice(match encoding {
        None => b"\"",
        Some(JsonValueEncoding::Json) => b"\",\"value\":",
        Some(JsonValueEncoding::Text | JsonValueEncoding::Base64) => b"\",\"value\":\"",
    });
}

/// Appends the segment of `value` that starts at `from`, and returns the offset of the next
/// segment.
fn write_segment(
    out: &mut Vec<u8>,
    value: &[u8],
    encoding: JsonValueEncoding,
    from: usize,
) -> usize {
    // `from` is 0 or a previous result of this function, so it is never past the end.
    let rest = value.get(from..).unwrap_or_default();
    let segment = first_segment(rest, encoding);

    match encoding {
        // A text value is valid UTF-8, and its segments end at character boundaries.
        JsonValueEncoding::Text => {
            write_escaped(out, std::str::from_utf8(segment).unwrap_or_default())
        }
        JsonValueEncoding::Base64 => write_base64(out, segment),
        JsonValueEncoding::Json => out.extend_from_slice(segment),
    }

    from + segment.len()
}

/// Returns the leading bytes of `rest` that are encoded next.
fn first_segment(rest: &[u8], encoding: JsonValueEncoding) -> &[u8] {
    let mut length = SEGMENT_BYTES;
    if encoding == JsonValueEncoding::Text {
        // Do not split a character. UTF-8 continuation bytes match 10xxxxxx.
        while rest.get(length).is_some_and(|byte| byte & 0xc0 == 0x80) {
            length -= 1;
        }
    }

    // The last segment may be shorter.
    rest.get(..length).unwrap_or(rest)
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);

    // The added space has exactly the encoded size, so neither step can fail.
    let space = out.get_mut(start..).unwrap_or_default();
    let written = STANDARD.encode_slice(bytes, space).unwrap_or(0);
    out.truncate(start + written);
}

/// Writes the part of an entry that follows its value.
fn write_after_value(out: &mut Vec<u8>, entry: &Entry, encoding: Option<JsonValueEncoding>) {
    match encoding {
        Some(JsonValueEncoding::Text) => out.push(b'"'),
        Some(JsonValueEncoding::Base64) => out.extend_from_slice(b"\",\"encoding\":\"base64\""),
        Some(JsonValueEncoding::Json) | None => {}
    }

    if let Some(media_type) = &entry.media_type {
        out.extend_from_slice(b",\"content_type\":\"");
        write_escaped(out, media_type.as_str());
        out.push(b'"');

        let is_paged_collection = CollectionKind::of(Some(media_type)).is_some()
            && entry.value.as_ref().is_some_and(|head| head.starts_with(PAGED_HEAD_START));
        if is_paged_collection {
            let key = utf8_percent_encode(entry.key.as_str(), ENCODED);
            // Writing to a `Vec` cannot fail.
            let _ = write!(out, ",\"elements_url\":\"{ELEMENTS}?key={key}\"");
        }
    }

    write_metadata(out, &entry.header);
}

/// Writes an entry's version, revision and timestamps, and its closing brace.
fn write_metadata(out: &mut Vec<u8>, header: &Header) {
    out.extend_from_slice(b",\"version\":");
    write_number(out, header.version);
    out.extend_from_slice(b",\"revision\":");
    write_number(out, header.revision.0);

    out.extend_from_slice(b",\"created_at\":\"");
    let created_at_start = out.len();
    write_time(out, header.created_at);
    let created_at_range = created_at_start..out.len();

    out.extend_from_slice(b"\",\"updated_at\":\"");
    // Copying the text is cheaper than formatting the same time again.
    if header.updated_at == header.created_at {
        out.extend_from_within(created_at_range);
    } else {
        write_time(out, header.updated_at);
    }

    if let Some(expires_at) = header.expires_at {
        out.extend_from_slice(b"\",\"expires_at\":\"");
        write_time(out, expires_at);
    }
    out.extend_from_slice(b"\"}");
}

fn write_number(out: &mut Vec<u8>, number: u64) {
    // Writing to a `Vec` cannot fail.
    let _ = serde_json::to_writer(out, &number);
}

/// Appends a complete entry.
pub(crate) fn write_entry(out: &mut Vec<u8>, entry: &Entry) {
    out.push(b'{');
    write_fields(out, entry);
}

fn write_fields(out: &mut Vec<u8>, entry: &Entry) {
    let encoding = encoding(entry);
    write_before_value(out, entry, encoding);

    if let (Some(value), Some(encoding)) = (&entry.value, encoding) {
        let mut offset = 0;
        while offset < value.len() {
            offset = write_segment(out, value, encoding, offset);
        }
    }

    write_after_value(out, entry, encoding);
}

fn estimated_size(entry: &Entry) -> usize {
    let value_bytes = entry.value.as_ref().map_or(0, Bytes::len);
    let media_type_bytes = match &entry.media_type {
        Some(media_type) => media_type.as_str().len() + MEDIA_TYPE_OVERHEAD_BYTES,
        None => 0,
    };
    entry.key.as_bytes().len() + value_bytes + media_type_bytes + ENTRY_OVERHEAD_BYTES
}

/// An element of a JSON array in a response.
pub(crate) enum ArrayElement {
    Entry(Entry),
    /// An entry in the change feed.
    Put(Entry),
    /// A key that was not found.
    Null,
    /// A short, already serialized JSON value.
    Json(Vec<u8>),
}

impl ArrayElement {
    fn estimated_size(&self) -> usize {
        match self {
            Self::Entry(entry) | Self::Put(entry) => estimated_size(entry),
            Self::Null => "null,".len(),
            Self::Json(text) => text.len() + 1,
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Entry(entry) => write_entry(out, entry),
            Self::Put(entry) => {
                out.extend_from_slice(PUT_CHANGE_PREFIX);
                write_fields(out, entry);
            }
            Self::Null => out.extend_from_slice(b"null"),
            Self::Json(text) => out.extend_from_slice(text),
        }
    }
}

/// Converts a buffer into response bytes. Unless the buffer is small, the bytes hold the memory
/// reservation until they have been sent.
fn into_bytes(out: Vec<u8>, reservation: impl Send + 'static) -> Bytes {
    if out.len() <= INLINE_VALUE_BYTES_MAX {
        Bytes::from(out)
    } else {
        keep_alive(out, reservation)
    }
}

/// Returns a body that contains one entry. A large value carries its own memory reservation.
pub(crate) fn entry_body(entry: Entry) -> Body {
    if estimated_size(&entry) <= CHUNK_BYTES {
        let mut out = Vec::with_capacity(estimated_size(&entry));
        write_entry(&mut out, &entry);
        // A large value owns its reservation, so holding the value keeps the memory reserved.
        return Body::from(into_bytes(out, entry.value));
    }

    let reservation = entry.value.clone();
    let elements = vec![ArrayElement::Entry(entry)];
    Body::new(ChunkedArrayBody::new(elements, Vec::new(), Vec::new(), reservation))
}

/// Returns a body that contains `before`, the comma-separated elements, and `after`. The memory
/// reservation is held until the body has been sent.
pub(crate) fn array_body(
    before: Vec<u8>,
    elements: Vec<ArrayElement>,
    after: Vec<u8>,
    reservation: impl Send + Sync + 'static,
) -> Body {
    let estimated_size: usize = elements.iter().map(ArrayElement::estimated_size).sum();
    if estimated_size > CHUNK_BYTES {
        return Body::new(ChunkedArrayBody::new(elements, before, after, Arc::new(reservation)));
    }

    let mut out = before;
    out.reserve(estimated_size + after.len());
    for (index, element) in elements.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        element.write(&mut out);
    }

    out.extend_from_slice(&after);
    Body::from(into_bytes(out, reservation))
}

/// A body that serializes array elements in chunks. Each entry is dropped as soon as it has been
/// written, and the memory reservation is released with the last chunk.
struct ChunkedArrayBody<S> {
    /// The text before the elements. It is empty after the first chunk.
    before: Vec<u8>,
    elements: std::vec::IntoIter<ArrayElement>,
    /// The large entry that must be finished before the next element starts.
    current: Option<PartialEntry>,
    /// The text after the array. It is `None` once the whole body has been written.
    after: Option<Vec<u8>>,
    is_first: bool,
    /// Whether other tasks must get a turn before the next chunk.
    must_yield: bool,
    reservation: S,
}

/// An entry whose value is partly written.
struct PartialEntry {
    entry: Entry,
    encoding: JsonValueEncoding,
    /// The offset of the next segment in the value.
    offset: usize,
}

impl<S> ChunkedArrayBody<S> {
    fn new(elements: Vec<ArrayElement>, before: Vec<u8>, after: Vec<u8>, reservation: S) -> Self {
        Self {
            before,
            elements: elements.into_iter(),
            current: None,
            after: Some(after),
            is_first: true,
            must_yield: false,
            reservation,
        }
    }

    /// Serializes the next chunk, which is empty if nothing is left.
    fn next_chunk(&mut self) -> Vec<u8> {
        let mut out = std::mem::take(&mut self.before);
        // The last step usually writes past `CHUNK_BYTES`.
        out.reserve(CHUNK_BYTES + CHUNK_BYTES / 4);

        while out.len() < CHUNK_BYTES {
            let has_written = self.step(&mut out);
            if !has_written {
                break;
            }
        }
        out
    }

    /// Writes the next part of the body. Returns `false` if nothing is left.
    fn step(&mut self, out: &mut Vec<u8>) -> bool {
        if self.current.is_some() {
            self.continue_entry(out);
        } else if let Some(element) = self.elements.next() {
            self.start_element(out, element);
        } else if let Some(after) = self.after.take() {
            out.extend_from_slice(&after);
        } else {
            return false;
        }
        true
    }

    /// Writes a whole element, or only the part before the value if the element is a large entry.
    fn start_element(&mut self, out: &mut Vec<u8>, element: ArrayElement) {
        if !self.is_first {
            out.push(b',');
        }
        self.is_first = false;

        let is_put = matches!(element, ArrayElement::Put(_));
        match element {
            ArrayElement::Entry(entry) | ArrayElement::Put(entry)
                if estimated_size(&entry) > SEGMENT_BYTES =>
            {
                out.extend_from_slice(if is_put { PUT_CHANGE_PREFIX } else { b"{" });
                let encoding = encoding(&entry);
                write_before_value(out, &entry, encoding);
                self.current = encoding.map(|encoding| PartialEntry { entry, encoding, offset: 0 });
            }
            element => element.write(out),
        }
    }

    /// Writes the next segment of the current entry, and finishes the entry after its last segment.
    fn continue_entry(&mut self, out: &mut Vec<u8>) {
        let Some(PartialEntry { entry, encoding, offset }) = &mut self.current else { return };
        // Only an entry with a value has an encoding.
        let value = entry.value.as_deref().unwrap_or_default();
        *offset = write_segment(out, value, *encoding, *offset);

        if *offset >= value.len() {
            write_after_value(out, entry, Some(*encoding));
            self.current = None;
        }
    }
}

impl<S: Clone + Send + Unpin + 'static> HttpBody for ChunkedArrayBody<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        // The socket of a fast client never blocks, so this is the only pause. Unlike a plain
        // wakeup, `yield_now` lets the worker look for new requests first.
        if self.must_yield {
            self.must_yield = false;
            ready!(pin!(tokio::task::yield_now()).poll(context));
        }

        let out = self.next_chunk();
        self.must_yield = !self.is_end_stream();

        if out.is_empty() {
            return Poll::Ready(None);
        }
        let chunk = into_bytes(out, self.reservation.clone());
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.after.is_none()
    }
}

#[cfg(test)]
mod tests;
