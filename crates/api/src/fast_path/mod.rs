//! A fast path that serves simple requests without hyper. A short, fully received request for a
//! single key is parsed and served without allocating header maps or body streams.
//!
//! The fast path calls the same validation and service functions as the regular handlers, so both
//! produce the same responses. A request takes one of four routes:
//!
//! 1. A plain GET or PUT calls the service directly (`get` and `put`), unless CORS or the request
//!    log is enabled.
//! 2. Any other simple request runs through the middleware and a regular handler. The fast path
//!    still writes the response.
//! 3. A request that is not simple, or that `get` or `put` finds invalid or cannot admit, is passed
//!    to hyper unexecuted, starting from its first byte.
//! 4. If an executed request has a response that is too long or that closes the connection, hyper
//!    receives both the request's bytes and that response, so no request runs twice.

mod request;
mod response_buffer;

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use http::{HeaderMap, StatusCode};
use kvstore_net::{ConnectionCloser, DropReason, GuardedIo, RequestTracker, SendQueue};
use kvstore_service::{
    CallerCache, PutOutcome, PutValue, ReadValueResult, ResourceDemand, Session,
};
use kvstore_types::{Consistency, Projection, limits::INLINE_VALUE_BYTES_MAX};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    time::{Instant, Sleep},
};
use tokio_util::io::poll_read_buf;

use self::{
    request::{ParsedRequest, SimpleRequest, SimpleRequestKind},
    response_buffer::{EntryAction, ResponseBuffer},
};
use crate::{
    app::{HttpApp, RequestTrace, catch_panic},
    authentication::bearer_token,
    limits::BODY_COPIES,
    operation::Operation,
    problem::ApiProblem,
    request::key,
    response::Response,
    serializers::put_body::{ParsedPutBody, parse_put},
    state::ApiState,
    views,
};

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
    /// hyper must process these bytes. If their first request has already been executed, its
    /// response is included.
    Fallback(Vec<u8>, Option<Response>),
}

/// The fast path's state for one connection.
pub(crate) struct FastPath<'a> {
    app: &'a HttpApp,
    /// Tells the listener whether the connection is idle or is handling a request.
    tracker: &'a RequestTracker,
    /// Reports whether the server is *draining*, which means closing its connections to shut down.
    closer: &'a ConnectionCloser,
    auth_cache: ConnectionAuthCache,
    responses: ResponseBuffer<'a>,
}

/// Why a batch of pipelined requests ended. The responses of a batch are sent in one write.
enum BatchEnd {
    /// The input is used up, or the output buffer is full.
    Complete,
    /// Only a part of the next request has arrived.
    PartialRequest { has_headers: bool },
    /// hyper must take over. The response is included if the next request has been executed.
    Fallback(Option<Response>),
    /// The client disconnected, or the last response closes the connection.
    Closed,
}

/// The outcome of one request on the fast path.
enum FastPathOutcome {
    /// The response has been added to the output buffer.
    Buffered,
    /// The request was not executed and must be passed to hyper.
    Unhandled,
    /// The request was executed, but only hyper can send its response.
    NeedsHyper(Response),
}

/// The result of executing a request, before a response from a regular handler is buffered.
enum Execution {
    /// The response has been added to the output buffer.
    Buffered,
    /// The request was not executed.
    Skipped,
    /// The request was executed, and this response has not been buffered yet.
    Responded(Response),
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
            auth_cache: ConnectionAuthCache::default(),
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
                            // Nothing is left to send, but this marks the connection as idle again.
                            self.flush_responses(stream).await?;
                            return Ok(FastPathExit::Fallback(input, None));
                        }
                    }
                    BatchEnd::Fallback(response) => {
                        return Ok(FastPathExit::Fallback(input, response));
                    }
                    BatchEnd::Closed => return Ok(FastPathExit::Closed),
                }
            }
        }
        Ok(FastPathExit::Closed)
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
                ParsedRequest::Other => return Ok(BatchEnd::Fallback(None)),
            };
            if is_shutting_down {
                // The fallback adds `Connection: close` to the response.
                return Ok(BatchEnd::Fallback(None));
            }

            self.tracker.start_request();
            let outcome = stream.unless_abandoned(pin!(self.execute_request(&simple))).await;
            // `None` means that the client disconnected while the request was running.
            let Some(outcome) = outcome else { return Ok(BatchEnd::Closed) };
            match outcome? {
                FastPathOutcome::Buffered => {}
                FastPathOutcome::Unhandled => return Ok(BatchEnd::Fallback(None)),
                FastPathOutcome::NeedsHyper(response) => {
                    return Ok(BatchEnd::Fallback(Some(response)));
                }
            }
            if self.responses.closes_connection {
                return Ok(BatchEnd::Closed);
            }

            let request_len = simple.bytes.len();
            input.drain(..request_len);
        }

        Ok(BatchEnd::Complete)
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

    /// Tells the tracker that no request is being handled any longer.
    fn mark_request_handled(&self) {
        let is_streaming = false;
        self.tracker.start_response(is_streaming);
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

            idle.poll_expired(cx, self.tracker, self.closer).map(|()| Ok(false))
        })
        .await
    }

    /// Sends the buffered responses, if there are any, and marks the connection as idle.
    async fn flush_responses<S: AsyncWrite + Unpin>(&mut self, stream: &mut S) -> io::Result<()> {
        if !self.responses.bytes.is_empty() {
            stream.write_all(&self.responses.bytes).await?;
            // The TLS layer may have buffered part of the data.
            stream.flush().await?;
            self.responses.clear();
        }

        self.mark_request_handled();
        self.tracker.state.mark_idle();
        Ok(())
    }

    /// Executes one request and buffers its response if possible.
    async fn execute_request(&mut self, simple: &SimpleRequest<'_>) -> io::Result<FastPathOutcome> {
        let execution = match (simple.kind, self.app.fast_path_state()) {
            (SimpleRequestKind::Get, Some(api)) => self.get(api, simple).await,
            (SimpleRequestKind::Put, Some(api)) => self.put(api, simple).await,
            _ => match simple.to_http_request() {
                Some(request) => Execution::Responded(self.app.handle(request).await),
                None => Execution::Skipped,
            },
        };

        match execution {
            Execution::Buffered => Ok(FastPathOutcome::Buffered),
            Execution::Skipped => Ok(FastPathOutcome::Unhandled),
            Execution::Responded(response) => {
                let unbuffered =
                    self.responses.push_response(response).await.map_err(io::Error::other)?;
                Ok(unbuffered.map_or(FastPathOutcome::Buffered, FastPathOutcome::NeedsHyper))
            }
        }
    }

    /// Reads an entry. The response is buffered if the entry exists and its value is short.
    async fn get(&mut self, api: &ApiState, simple: &SimpleRequest<'_>) -> Execution {
        let Ok(key) = key::from_path(simple.key) else { return Execution::Skipped };
        let peak_memory = 0;
        let Some(session) = self.auth_cache.admit(api, simple, peak_memory) else {
            return Execution::Skipped;
        };

        let trace = RequestTrace::unlogged(Operation::ReadValue);
        let read = async {
            Ok(session.read_value(&key, Projection::Full, Consistency::Linearizable).await)
        };
        let result = catch_panic(read).await;
        trace.log_if_slow(&session, self.app.peer, || Some(key.clone()));

        // The outer result reports a panic, and the inner result is the result of the read.
        match result {
            Ok(Ok(ReadValueResult { entry: Some(entry), .. }))
                if entry.header.value_len <= INLINE_VALUE_BYTES_MAX as u64 =>
            {
                self.responses.push_entry(&entry, EntryAction::Read);
                trace.record_metrics(api, StatusCode::OK);
                Execution::Buffered
            }
            read => {
                let response = read.and_then(views::unconditional_read_response);
                Execution::Responded(trace.finish(api, response))
            }
        }
    }

    /// Stores a value. The response is buffered if the write succeeds.
    async fn put(&mut self, api: &ApiState, simple: &SimpleRequest<'_>) -> Execution {
        let Ok(key) = key::from_path(simple.key) else { return Execution::Skipped };
        let Ok(ParsedPutBody { value, expiry }) = parse_put(simple.body, &key) else {
            return Execution::Skipped;
        };

        let peak_memory = simple.body.len() as u64 * BODY_COPIES;
        let Some(session) = self.auth_cache.admit(api, simple, peak_memory) else {
            return Execution::Skipped;
        };

        let trace = RequestTrace::unlogged(Operation::PutValue);
        let put =
            PutValue { key: key.clone(), value, expiry, condition: None, idempotency_key: None };
        let result =
            catch_panic(async { session.put_value(put).await.map_err(ApiProblem::from) }).await;
        trace.log_if_slow(&session, self.app.peer, || Some(key.clone()));

        match result {
            Ok(PutOutcome::Stored { entry, created, replayed: false }) => {
                let (action, status) = if created {
                    (EntryAction::Created(&key), StatusCode::CREATED)
                } else {
                    (EntryAction::Replaced(&key), StatusCode::OK)
                };
                self.responses.push_entry(&entry, action);
                trace.record_metrics(api, status);
                Execution::Buffered
            }
            result => {
                let response =
                    result.and_then(|outcome| views::put_response(outcome, &HeaderMap::new()));
                let response = views::with_key_header(response, &key);
                Execution::Responded(trace.finish(api, response))
            }
        }
    }
}

/// Caches the host and caller that were validated for the connection's previous request.
#[derive(Default)]
struct ConnectionAuthCache {
    host: Vec<u8>,
    caller: CallerCache,
}

impl ConnectionAuthCache {
    /// Validates and admits a request. Returns `None` without side effects if it is rejected,
    /// because the regular handler then repeats the checks and reports the reason.
    fn admit<'a>(
        &'a mut self,
        api: &'a ApiState,
        simple: &SimpleRequest<'_>,
        peak_memory: u64,
    ) -> Option<Session<'a>> {
        // The cached host starts out empty, so an empty host must never count as validated.
        let is_validated_host = !simple.host.is_empty() && self.host == simple.host;
        if !is_validated_host {
            let host = std::str::from_utf8(simple.host).ok()?;
            if !api.hosts.allows(host) {
                return None;
            }
            simple.host.clone_into(&mut self.host);
        }

        let caller = self.caller.caller(&api.service, bearer_token(simple.authorization)).ok()?;
        api.service.enter(caller, ResourceDemand::Entries { bytes: peak_memory }).ok()
    }
}

/// The idle timeout of a connection. The timer is reset only when it fires, not on every request.
pub(crate) struct IdleTimeout<'a> {
    pub(crate) timer: Pin<&'a mut Sleep>,
    pub(crate) limit: Duration,
}

impl IdleTimeout<'_> {
    /// Completes when the connection has been idle for `limit`, or when the server is draining.
    fn poll_expired(
        &mut self,
        cx: &mut Context<'_>,
        tracker: &RequestTracker,
        closer: &ConnectionCloser,
    ) -> Poll<()> {
        while !closer.is_draining() {
            ready!(self.timer.as_mut().poll(cx));

            // Requests may have been served since the timer was set.
            let remaining = self.limit.saturating_sub(tracker.state.idle_for());
            if remaining.is_zero() {
                tracker.state.report_drop(DropReason::IdleTimeout);
                break;
            }
            self.timer.as_mut().reset(Instant::now() + remaining);
        }
        Poll::Ready(())
    }
}

/// Appends the next available bytes to `input`.
async fn read<S: AsyncRead + Unpin>(stream: &mut S, input: &mut Vec<u8>) -> io::Result<usize> {
    input.reserve(READ_BYTES);
    poll_fn(|cx| poll_read_buf(Pin::new(&mut *stream), cx, input)).await
}
