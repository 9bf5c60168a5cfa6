//! Builds response bodies from entries. A small response is a single buffer. A large response is
//! streamed in chunks, so that a page of many megabytes is not held in memory twice.
//!
//! A `reservation` is any value that keeps memory reserved in the server's budget until it is
//! dropped. This module only keeps it alive while the bytes are being sent.

use std::{
    convert::Infallible,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum_core::body::Body;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use kvstore_types::{Entry, keep_alive, limits::INLINE_VALUE_BYTES_MAX};

use super::{
    array_writer::{ArrayWriter, CHUNK_BYTES},
    element::ArrayElement,
    fields::{estimated_size, write_entry},
};

/// Returns a body that contains one entry. A large value carries its own memory reservation.
pub(crate) fn entry_body(entry: Entry) -> Body {
    if estimated_size(&entry) <= CHUNK_BYTES {
        let mut out = Vec::with_capacity(estimated_size(&entry));
        write_entry(&mut out, &entry);
        // A large value owns its reservation, so holding the value keeps the memory reserved.
        return Body::from(into_bytes(out, entry.value));
    }

    let reservation = entry.value.clone();
    // With no brackets around it, a single element is just the entry.
    let writer = ArrayWriter::new(Vec::new(), vec![ArrayElement::Entry(entry)], Vec::new());
    Body::new(ChunkedBody::new(writer, reservation))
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
        let writer = ArrayWriter::new(before, elements, after);
        return Body::new(ChunkedBody::new(writer, Arc::new(reservation)));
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

/// Converts a buffer into response bytes. Unless the buffer is small, the bytes hold the memory
/// reservation until they have been sent.
fn into_bytes(out: Vec<u8>, reservation: impl Send + 'static) -> Bytes {
    if out.len() <= INLINE_VALUE_BYTES_MAX {
        Bytes::from(out)
    } else {
        keep_alive(out, reservation)
    }
}

/// A body that sends the chunks of `writer`. The memory reservation is released with the last one.
struct ChunkedBody<S> {
    writer: ArrayWriter,
    /// Whether other tasks must get a turn before the next chunk.
    must_yield: bool,
    reservation: S,
}

impl<S> ChunkedBody<S> {
    const fn new(writer: ArrayWriter, reservation: S) -> Self {
        Self { writer, must_yield: false, reservation }
    }
}

impl<S: Clone + Send + Unpin + 'static> HttpBody for ChunkedBody<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        // The socket of a fast client never blocks, so other tasks would otherwise not run. Unlike
        // a plain wakeup, `yield_now` lets the worker look for new requests first.
        if self.must_yield {
            self.must_yield = false;
            ready!(pin!(tokio::task::yield_now()).poll(context));
        }

        let out = self.writer.next_chunk();
        self.must_yield = !self.is_end_stream();

        if out.is_empty() {
            return Poll::Ready(None);
        }
        let chunk = into_bytes(out, self.reservation.clone());
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.writer.is_finished()
    }
}
