//! Runs hyper on a connection for the requests that the fast path cannot handle. The connection
//! returns to the fast path as soon as a simple request arrives, which is a short request for a
//! single key.
//!
//! This *handoff* involves hyper, the socket wrapper `GuardedIo`, and the `RequestTracker` whose
//! flags they share:
//!
//! 1. Once a keep-alive request has been read completely, `set_between_requests(true)` records that
//!    the first byte after the response starts a new request.
//! 2. If the next bytes are a simple request, `GuardedIo` withholds them from hyper and makes
//!    `is_handoff_pending` true.
//! 3. `UntilFastPath` sees that flag and shuts hyper down without closing the socket.
//! 4. `exit_for` puts back any bytes that hyper has not parsed, and returns `HyperExit::FastPath`.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    task::{Context, Poll},
};

use axum_core::{body::Body, extract::Request};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, Version, header};
use http_body::Body as _;
use hyper::{
    body::Incoming,
    server::conn::http1::{Builder, Connection},
    service::{HttpService, service_fn},
};
use hyper_util::rt::TokioIo;
use kvstore_net::{
    AllowedRequests, CloseReason, ConnectionCloser, ConnectionPermit, DropReason, GuardedIo,
    RequestTracker, SendQueue,
};
use kvstore_service::RejectionReason;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    app::HttpApp,
    extensions::{EndlessStream, ProbesOnly},
    peer_upgrade::PeerUpgrade,
    problem::{ApiProblem, ProblemKind},
    response::Response,
    watched_bodies::{WatchedRequestBody, WatchedResponseBody},
};

/// The state that hyper needs to serve a connection until the connection closes or returns to the
/// fast path.
pub(crate) struct HyperFallback<'a> {
    pub(crate) http: &'a Builder,
    pub(crate) app: &'a HttpApp,
    /// Whether all requests are served, or only health probes because of the connection limit.
    pub(crate) allowed_requests: AllowedRequests,
    /// The response to the first request, if the fast path has already executed that request.
    pub(crate) response: Option<Response>,
}

/// The reason why hyper stopped serving a connection.
pub(crate) enum HyperExit<I> {
    /// The fast path can handle the next request.
    FastPath(I),
    /// The connection is finished.
    Ended,
    /// No more requests are served, but the caller has one last step to take on the connection.
    LastStep(LastStep<I>),
}

/// What must happen to a connection that serves no more HTTP requests.
pub(crate) enum LastStep<I> {
    /// The connection was upgraded to the peer protocol.
    Upgraded(PeerUpgrade, I),
    /// The connection must be closed, but the client may still be sending data.
    Lingering(I),
    /// hyper sent no response. The caller must send this problem and close the connection.
    Rejected(I, ApiProblem),
}

impl HyperFallback<'_> {
    /// Serves the connection until it closes, is upgraded, or can return to the fast path.
    pub(crate) async fn serve<S, R>(
        self,
        io: GuardedIo<S, R>,
        tracker: &Arc<RequestTracker>,
        permit: &ConnectionPermit,
        closer: &ConnectionCloser,
    ) -> HyperExit<GuardedIo<S, R>>
    where
        S: AsyncRead + AsyncWrite + SendQueue + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        let Self { http, app, allowed_requests, response } = self;
        let upgrade = &OnceLock::new();
        let pending_response = &Mutex::new(response);

        let service = service_fn(|request: hyper::Request<Incoming>| {
            let request = start_request(request, tracker, allowed_requests);
            let pending_response =
                pending_response.lock().unwrap_or_else(PoisonError::into_inner).take();

            async move {
                let mut response = match pending_response {
                    Some(response) => {
                        // The fast path has already executed this request, so it must not run
                        // again.
                        drop(request);
                        response
                    }
                    None => app.handle(request).await,
                };

                // hyper skips the rest of a dropped body if it has already arrived, and otherwise
                // closes the connection. Let hyper decide before it writes the response, so that it
                // can send `Connection: close` and the client does not reuse the connection.
                if tracker.take_body_unread() {
                    tokio::task::yield_now().await;
                }

                start_response(&mut response, app, tracker, upgrade);
                Ok::<_, Infallible>(
                    response.map(|body| WatchedResponseBody::new(body, Arc::clone(tracker))),
                )
            }
        });

        let connection = http.serve_connection(TokioIo::new(io), service);
        let mut until_fast_path = UntilFastPath { connection, tracker };
        let end = closer
            .drive(permit, tracker, &mut until_fast_path, |future| {
                Pin::new(&mut future.connection).graceful_shutdown()
            })
            .await;
        if let CloseReason::Protocol(Err(error)) = &end
            && let Some(reason) = drop_reason_of_error(error, tracker)
        {
            tracker.state.report_drop(reason);
        }

        let parts = until_fast_path.connection.into_parts();
        exit_for(end, parts.io.into_inner(), parts.read_buf, upgrade.get(), tracker, closer)
    }
}

/// Reports a new request to the tracker, and wraps its body so that the tracker sees its progress.
fn start_request(
    mut request: hyper::Request<Incoming>,
    tracker: &Arc<RequestTracker>,
    allowed_requests: AllowedRequests,
) -> Request {
    tracker.start_request();
    let keeps_alive = request.version() == Version::HTTP_11
        && !request.headers().contains_key(header::CONNECTION);
    // If a body follows, its wrapper sets this flag when the body has been read.
    tracker.set_between_requests(keeps_alive && request.body().is_end_stream());

    if allowed_requests == AllowedRequests::Probes {
        request.extensions_mut().insert(ProbesOnly);
    }

    request.map(|body| {
        // Avoid an allocation if the body is empty.
        if body.is_end_stream() {
            Body::empty()
        } else {
            Body::new(WatchedRequestBody::new(body, Arc::clone(tracker), keeps_alive))
        }
    })
}

/// Reports a response to the tracker, and decides whether the connection is kept alive, closed or
/// upgraded after that response.
fn start_response(
    response: &mut Response,
    app: &HttpApp,
    tracker: &RequestTracker,
    upgrade: &OnceLock<PeerUpgrade>,
) {
    // Handlers set `Connection` only on the last HTTP response, to close or upgrade the connection.
    if response.headers().contains_key(header::CONNECTION)
        && let Some(reason) = drop_reason_of_status(response.status())
    {
        tracker.state.report_drop(reason);
    }

    if let Some(requested) = response.extensions().get::<PeerUpgrade>() {
        // This is set at most once, because the connection no longer uses HTTP after an upgrade.
        let _ = upgrade.set(requested.clone());
    } else if app.is_shutting_down() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }

    if response.headers().contains_key(header::CONNECTION) {
        tracker.set_between_requests(false);
    }
    let is_endless = response.extensions().get::<EndlessStream>().is_some();
    tracker.start_response(is_endless);
}

/// Decides what happens to a connection after hyper has stopped serving it. `unparsed` contains the
/// bytes that hyper has read but not consumed.
fn exit_for<S, R>(
    end: CloseReason<hyper::Result<NextStep>>,
    mut io: GuardedIo<S, R>,
    unparsed: Bytes,
    upgrade: Option<&PeerUpgrade>,
    tracker: &RequestTracker,
    closer: &ConnectionCloser,
) -> HyperExit<GuardedIo<S, R>>
where
    S: AsyncRead + AsyncWrite + SendQueue + Unpin,
    R: FnMut(u64) -> bool + Unpin,
{
    match end {
        CloseReason::Protocol(Ok(NextStep::ResumeFastPath)) => {
            tracker.set_between_requests(false);
            io.unread(unparsed);
            HyperExit::FastPath(io)
        }
        CloseReason::Protocol(Ok(NextStep::Finish)) => {
            let client_may_still_send = !tracker.is_read_closed();
            if let Some(upgrade) = upgrade {
                HyperExit::LastStep(LastStep::Upgraded(upgrade.clone(), io))
            } else if client_may_still_send && !closer.is_draining() {
                HyperExit::LastStep(LastStep::Lingering(io))
            } else {
                HyperExit::Ended
            }
        }
        CloseReason::Protocol(Err(error)) => match problem_of_error(&error, tracker) {
            Some(problem) => HyperExit::LastStep(LastStep::Rejected(io, problem)),
            None => HyperExit::Ended,
        },
        // The connection limit evicted the connection while the request body was still incomplete,
        // so the request has not been executed.
        CloseReason::Evicted if tracker.is_handling_request() => {
            HyperExit::LastStep(LastStep::Rejected(io, RejectionReason::TooManyConnections.into()))
        }
        CloseReason::Evicted | CloseReason::Aborted => HyperExit::Ended,
    }
}

/// Returns the problem to send after hyper has failed, or `None` to close the connection silently.
fn problem_of_error(error: &hyper::Error, tracker: &RequestTracker) -> Option<ApiProblem> {
    if error.is_timeout() && tracker.has_partial_headers() {
        let detail =
            "The request headers did not arrive in time. Send all headers without pausing.";
        return Some(ApiProblem::new(ProblemKind::HeaderTimeout, detail));
    }

    tracker.ran_out_of_memory().then(|| RejectionReason::BuffersFull.into())
}

/// Classifies a response that closes its connection, because the rest of the request is unusable.
const fn drop_reason_of_status(status: StatusCode) -> Option<DropReason> {
    match status {
        StatusCode::REQUEST_TIMEOUT => Some(DropReason::ReceiveTimeout),
        StatusCode::PAYLOAD_TOO_LARGE => Some(DropReason::ProtocolError),
        // The client has left, or the rejection has been reported with its reason code.
        _ => None,
    }
}

fn drop_reason_of_error(error: &hyper::Error, tracker: &RequestTracker) -> Option<DropReason> {
    if error.is_parse() {
        Some(DropReason::ProtocolError)
    } else if error.is_timeout() && tracker.has_partial_headers() {
        Some(DropReason::ReceiveTimeout)
    } else if error.is_timeout() {
        Some(DropReason::IdleTimeout)
    } else {
        None
    }
}

/// The next step after a hyper connection future completes.
enum NextStep {
    ResumeFastPath,
    Finish,
}

/// A hyper connection future that completes as soon as the fast path can handle the next request.
struct UntilFastPath<'a, S: HttpService<Incoming>, I> {
    connection: Connection<I, S>,
    tracker: &'a RequestTracker,
}

impl<S, I, B> Future for UntilFastPath<'_, S, I>
where
    S: HttpService<Incoming, ResBody = B>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    I: hyper::rt::Read + hyper::rt::Write + Unpin,
    B: http_body::Body + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Output = hyper::Result<NextStep>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(ended) = Pin::new(&mut self.connection).poll(cx) {
            return Poll::Ready(ended.map(|()| NextStep::Finish));
        }
        if !self.tracker.is_handoff_pending() {
            return Poll::Pending;
        }

        // Between requests, a graceful shutdown completes immediately. `set_keep_open` prevents it
        // from closing the socket.
        self.tracker.set_keep_open(true);
        Pin::new(&mut self.connection).graceful_shutdown();
        let ended = Pin::new(&mut self.connection).poll(cx);
        self.tracker.set_keep_open(false);

        let Poll::Ready(ended) = ended else {
            // hyper did not stop at once. Let it read the waiting request, and poll it again.
            self.tracker.set_between_requests(false);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        Poll::Ready(ended.map(|()| NextStep::ResumeFastPath))
    }
}
