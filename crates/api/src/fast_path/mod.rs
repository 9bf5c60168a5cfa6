//! A fast path that serves simple requests without hyper. A short, fully received request for a
//! single key is parsed and served without allocating header maps or body streams.
//!
//! This file is the connection loop. It reads input, executes the requests in it, and sends their
//! responses in batches. It *falls back* to hyper in two cases:
//!
//! 1. A request is not simple, is invalid, or cannot be admitted. hyper receives it unexecuted.
//! 2. A response is too long or closes the connection. hyper receives both the request's bytes and
//!    that response, so that no request runs twice.

mod auth_cache;
mod executor;
mod header_summary;
mod idle_timeout;
mod request;
mod response_buffer;

use std::{
    future::poll_fn,
    io,
    ops::ControlFlow,
    pin::{Pin, pin},
    task::{Poll, ready},
    time::Duration,
};

use kvstore_net::{ConnectionCloser, GuardedIo, RequestTracker, SendQueue};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::io::poll_read_buf;

pub(crate) use self::idle_timeout::IdleTimeout;
use self::{
    executor::{Execution, Executor},
    request::{ParsedRequest, SimpleRequest},
    response_buffer::ResponseBuffer,
};
use crate::{app::HttpApp, response::Response};

/// Responses to pipelined requests are sent in one write of up to about this many bytes.
const WRITE_BATCH_BYTES_MAX: usize = 16 << 10;
/// The buffer space reserved for each read.
const READ_BYTES: usize = 4 << 10;
/// How long to wait for the rest of a request, for example if the client sends the headers and the
/// body separately.
const PARTIAL_REQUEST_TIMEOUT: Duration = Duration::from_millis(20);

/// Returns whether `bytes` starts with a request that the fast path can handle.
pub(crate) fn can_handle(bytes: &[u8]) -> bool {
    request::targets_single_key(bytes) && matches!(request::parse(bytes), ParsedRequest::Simple(_))
}

/// The reason why the fast path stopped serving a connection.
pub(crate) enum FastPathExit {
    /// The client disconnected, the idle timeout expired, or the server is shutting down.
    Closed,
    /// hyper must process `input`. If its first request has already been executed, `response` is
    /// the response to that request.
    Fallback { input: Vec<u8>, response: Option<Response> },
}

/// The fast path's state for one connection.
pub(crate) struct FastPath<'a> {
    app: &'a HttpApp,
    /// Tells the listener whether the connection is idle or is handling a request.
    tracker: &'a RequestTracker,
    /// Reports whether the server is *draining*, which means closing its connections to shut down.
    closer: &'a ConnectionCloser,
    executor: Executor<'a>,
    responses: ResponseBuffer<'a>,
}

/// Why a batch of pipelined requests ended. The responses of a batch are sent in one write.
enum BatchEnd {
    /// The input is used up, or the output buffer is full.
    Complete,
    /// Only a part of the next request has arrived.
    PartialRequest { has_headers: bool },
    /// hyper must execute the next request.
    RequestNeedsHyper,
    /// The next request has been executed, but hyper must send this response.
    ResponseNeedsHyper(Response),
    /// The client disconnected, or the last response closes the connection.
    Closed,
}

impl<'a> FastPath<'a> {
    pub(crate) fn new(
        app: &'a HttpApp,
        tracker: &'a RequestTracker,
        closer: &'a ConnectionCloser,
    ) -> Self {
        Self {
            app,
            tracker,
            closer,
            executor: Executor::new(app),
            responses: ResponseBuffer::new(closer),
        }
    }

    /// Serves simple requests until a different kind of request arrives or the connection closes.
    /// `idle` enforces the idle timeout.
    pub(crate) async fn serve<S, R>(
        &mut self,
        stream: &mut GuardedIo<S, R>,
        mut idle: IdleTimeout<'_>,
    ) -> io::Result<FastPathExit>
    where
        S: AsyncRead + AsyncWrite + SendQueue + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        let mut input = Vec::new();
        while self.wait_for_input(stream, &mut input, &mut idle).await? {
            let is_shutting_down = self.closer.is_draining() || self.app.is_shutting_down();
            while !input.is_empty() {
                let end = self.execute_batch(stream, &mut input, is_shutting_down).await?;
                self.flush_responses(stream).await?;

                match end {
                    BatchEnd::Complete => {}
                    BatchEnd::PartialRequest { has_headers } => {
                        let has_more = self.read_remainder(stream, &mut input, has_headers).await?;
                        if !has_more {
                            self.mark_idle();
                            return Ok(FastPathExit::Fallback { input, response: None });
                        }
                    }
                    BatchEnd::RequestNeedsHyper => {
                        return Ok(FastPathExit::Fallback { input, response: None });
                    }
                    BatchEnd::ResponseNeedsHyper(response) => {
                        return Ok(FastPathExit::Fallback { input, response: Some(response) });
                    }
                    BatchEnd::Closed => return Ok(FastPathExit::Closed),
                }
            }
        }
        Ok(FastPathExit::Closed)
    }

    /// Waits for more input. Returns `false` if the idle timeout expires, the client disconnects,
    /// or the server is shutting down.
    async fn wait_for_input<S: AsyncRead + Unpin>(
        &self,
        stream: &mut S,
        input: &mut Vec<u8>,
        idle: &mut IdleTimeout<'_>,
    ) -> io::Result<bool> {
        input.reserve(READ_BYTES);
        poll_fn(|cx| {
            if let Poll::Ready(read) = poll_read_buf(Pin::new(&mut *stream), cx, input) {
                return Poll::Ready(read.map(|bytes| bytes > 0));
            }

            ready!(idle.poll_expired(cx, self.tracker, self.closer));
            Poll::Ready(Ok(false))
        })
        .await
    }

    /// Executes the requests at the start of `input` and buffers their responses. A request is
    /// removed from `input` once its response is buffered.
    async fn execute_batch<S, R>(
        &mut self,
        stream: &mut GuardedIo<S, R>,
        input: &mut Vec<u8>,
        is_shutting_down: bool,
    ) -> io::Result<BatchEnd>
    where
        S: AsyncRead + AsyncWrite + SendQueue + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        while !input.is_empty() && self.responses.bytes.len() < WRITE_BATCH_BYTES_MAX {
            let simple = match request::parse(input) {
                ParsedRequest::Simple(simple) => simple,
                ParsedRequest::Partial { has_headers } => {
                    return Ok(BatchEnd::PartialRequest { has_headers });
                }
                ParsedRequest::Other => return Ok(BatchEnd::RequestNeedsHyper),
            };
            if is_shutting_down {
                // hyper adds `Connection: close` to the response.
                return Ok(BatchEnd::RequestNeedsHyper);
            }

            self.tracker.start_request();
            let next = stream.unless_abandoned(pin!(self.execute_request(&simple))).await;
            // `None` means that the client disconnected while the request was running.
            let Some(next) = next else { return Ok(BatchEnd::Closed) };
            if let ControlFlow::Break(end) = next? {
                return Ok(end);
            }

            let request_len = simple.bytes.len();
            input.drain(..request_len);
        }

        Ok(BatchEnd::Complete)
    }

    /// Executes one request, buffers its response if possible, and returns whether the batch ends.
    async fn execute_request(
        &mut self,
        simple: &SimpleRequest<'_>,
    ) -> io::Result<ControlFlow<BatchEnd>> {
        let execution = self.executor.execute(simple, &mut self.responses).await;
        match execution {
            Execution::Buffered => {}
            Execution::Skipped => return Ok(ControlFlow::Break(BatchEnd::RequestNeedsHyper)),
            Execution::Responded(response) => {
                if !ResponseBuffer::accepts(&response) {
                    return Ok(ControlFlow::Break(BatchEnd::ResponseNeedsHyper(response)));
                }
                self.responses.push_response(response).await.map_err(io::Error::other)?;
            }
        }

        if self.responses.closes_connection {
            return Ok(ControlFlow::Break(BatchEnd::Closed));
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Sends the buffered responses, if there are any, and marks the connection as idle.
    async fn flush_responses<S: AsyncWrite + Unpin>(&mut self, stream: &mut S) -> io::Result<()> {
        if !self.responses.bytes.is_empty() {
            stream.write_all(&self.responses.bytes).await?;
            // The TLS layer may have buffered part of the data.
            stream.flush().await?;
            self.responses.clear();
        }

        self.mark_idle();
        Ok(())
    }

    /// Waits briefly for more of a partial request and returns whether any bytes arrived.
    async fn read_remainder<S: AsyncRead + Unpin>(
        &self,
        stream: &mut S,
        input: &mut Vec<u8>,
        has_headers: bool,
    ) -> io::Result<bool> {
        if has_headers {
            self.tracker.start_request();
        }
        let read = tokio::time::timeout(PARTIAL_REQUEST_TIMEOUT, read(stream, input)).await;
        self.mark_request_handled();

        match read {
            Ok(bytes_read) => Ok(bytes_read? > 0),
            Err(_timed_out) => Ok(false),
        }
    }

    fn mark_idle(&self) {
        self.mark_request_handled();
        self.tracker.state.mark_idle();
    }

    /// Tells the tracker that no request is being handled any longer.
    fn mark_request_handled(&self) {
        let is_streaming = false;
        self.tracker.start_response(is_streaming);
    }
}

/// Appends the next available bytes to `input`.
async fn read<S: AsyncRead + Unpin>(stream: &mut S, input: &mut Vec<u8>) -> io::Result<usize> {
    input.reserve(READ_BYTES);
    poll_fn(|cx| poll_read_buf(Pin::new(&mut *stream), cx, input)).await
}
