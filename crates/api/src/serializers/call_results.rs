//! Serializes the responses to a [list of calls](crate::views::calls) as one JSON document:
//!
//! ```text
//! {"responses":[{"status":200,"headers":{...},"body":...},...]}
//! ```
//!
//! Small bodies are copied into one buffer. A large body is passed through as it is produced, and
//! keeps its own memory reservation. One large body thus splits the output into three parts: the
//! buffer before it, the body itself, and a new buffer after it.

use std::{io::Write, mem, sync::Arc};

use axum_core::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use kvstore_service::{Budget, Reservation};
use kvstore_types::keep_alive;

use super::entry::{SEGMENT_BYTES, write_escaped};
use crate::{limits::CALL_RESPONSE_BYTES, problem::ApiProblem, response::Response};

/// The estimated size of the status and headers of one response in JSON.
const HEAD_BYTES: u64 = 1 << 10;

/// The response to a call, while it waits for the other calls of its list.
pub(crate) struct CallResponse {
    response: Response,
    /// The memory of a body that exceeds the list's estimate, but is too small to have a
    /// separate reservation.
    _memory: Option<Reservation>,
}

impl CallResponse {
    /// Returns `None` if there is not enough memory to keep the response.
    pub(crate) fn keep(response: Response, budget: &Budget) -> Option<Self> {
        let memory = match copied_size(response.body()) {
            Some(bytes) if bytes > CALL_RESPONSE_BYTES => Some(budget.reserve(bytes)?),
            _ => None,
        };
        Some(Self { response, _memory: memory })
    }
}

/// Returns the body of the outer response. `reservation` is resized to cover what is copied.
///
/// # Errors
/// Fails if that memory is not available, although the calls have run.
pub(crate) async fn results_body(
    responses: Vec<CallResponse>,
    mut reservation: Reservation,
) -> Result<Body, ApiProblem> {
    // The copy of a body replaces that body, so it takes over its memory.
    let responses: Vec<Response> = responses.into_iter().map(|call| call.response).collect();
    let copied_bytes: u64 =
        responses.iter().filter_map(|response| copied_size(response.body())).sum();
    // Base64 expands three bytes to four.
    let encoded_bytes = copied_bytes / 3 * 4;
    let head_bytes = responses.len() as u64 * HEAD_BYTES;
    if !reservation.resize(encoded_bytes + head_bytes) {
        return Err(ApiProblem::responses_lost());
    }

    let mut writer = ResultsWriter {
        finished: Vec::new(),
        buffer: b"{\"responses\":[".to_vec(),
        reservation: Arc::new(reservation),
    };
    for (index, response) in responses.into_iter().enumerate() {
        if index > 0 {
            writer.buffer.push(b',');
        }
        writer.write_response(response).await?;
    }

    Ok(writer.finish())
}

/// Returns the size of a body if it is small enough to be copied.
fn copied_size(body: &Body) -> Option<u64> {
    body.size_hint().exact().filter(|size| *size <= SEGMENT_BYTES as u64)
}

struct ResultsWriter {
    /// The parts of the body that precede `buffer`.
    finished: Vec<Body>,
    buffer: Vec<u8>,
    reservation: Arc<Reservation>,
}

impl ResultsWriter {
    async fn write_response(&mut self, response: Response) -> Result<(), ApiProblem> {
        let (head, body) = response.into_parts();
        // Writing to a `Vec` cannot fail.
        let _ = write!(self.buffer, "{{\"status\":{},\"headers\":{{", head.status.as_u16());
        self.write_headers(&head.headers);
        self.buffer.push(b'}');

        let has_body = body.size_hint().exact() != Some(0);
        if has_body {
            // Only a raw value has `Accept-Ranges`. Any other body is JSON that this server wrote.
            let is_raw_value = head.headers.contains_key(header::ACCEPT_RANGES);
            if is_raw_value {
                self.write_raw_body(body).await?;
            } else {
                self.write_json_body(body).await?;
            }
        }

        self.buffer.push(b'}');
        Ok(())
    }

    fn write_headers(&mut self, headers: &HeaderMap) {
        let headers = headers.iter().filter(|(name, _)| **name != header::CONNECTION);
        for (index, (name, value)) in headers.enumerate() {
            self.buffer.extend_from_slice(if index == 0 { b"\"" } else { b",\"" });
            self.buffer.extend_from_slice(name.as_str().as_bytes());
            self.buffer.extend_from_slice(b"\":\"");
            write_escaped(&mut self.buffer, &String::from_utf8_lossy(value.as_bytes()));
            self.buffer.push(b'"');
        }
    }

    async fn write_json_body(&mut self, body: Body) -> Result<(), ApiProblem> {
        self.buffer.extend_from_slice(b",\"body\":");
        if copied_size(&body).is_some() {
            self.buffer.extend_from_slice(&collect(body).await?);
        } else {
            self.pass_through(body);
        }
        Ok(())
    }

    async fn write_raw_body(&mut self, body: Body) -> Result<(), ApiProblem> {
        // A raw value is already one buffer, so this copies nothing.
        let value = collect(body).await?;

        self.buffer.extend_from_slice(b",\"encoding\":\"base64\",\"body\":\"");
        if value.len() <= SEGMENT_BYTES {
            self.buffer.extend_from_slice(STANDARD.encode(&value).as_bytes());
        } else {
            self.pass_through(base64_body(value));
        }
        self.buffer.push(b'"');
        Ok(())
    }

    /// Appends `body` to the output without copying it into the buffer.
    fn pass_through(&mut self, body: Body) {
        let before = self.take_buffer();
        self.finished.extend([before, body]);
    }

    fn take_buffer(&mut self) -> Body {
        Body::from(keep_alive(mem::take(&mut self.buffer), Arc::clone(&self.reservation)))
    }

    fn finish(mut self) -> Body {
        self.buffer.extend_from_slice(b"]}");
        let last = self.take_buffer();
        if self.finished.is_empty() {
            return last;
        }

        self.finished.push(last);
        Body::from_stream(stream::iter(self.finished).flat_map(Body::into_data_stream))
    }
}

async fn collect(body: Body) -> Result<Bytes, ApiProblem> {
    let collected = body.collect().await.map_err(|_| ApiProblem::responses_lost())?;
    Ok(collected.to_bytes())
}

/// Encodes a large value one segment at a time, and lets other tasks run in between.
fn base64_body(value: Bytes) -> Body {
    // Base64 pads any input whose length is not a multiple of three, and padding is only valid at
    // the end of the whole value.
    const { assert!(SEGMENT_BYTES.is_multiple_of(3)) };

    Body::from_stream(stream::unfold(value, |mut rest| async move {
        if rest.is_empty() {
            return None;
        }
        tokio::task::yield_now().await;

        let segment = rest.split_to(rest.len().min(SEGMENT_BYTES));
        Some((Ok::<_, axum_core::Error>(STANDARD.encode(segment)), rest))
    }))
}
