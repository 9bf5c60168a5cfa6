//! hyper on a connection, for as long as it has to be: it answers the requests that the fast path leaves to it, and gives the connection back
//! with the first one that it does not.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    task::{Context, Poll, ready},
};

use axum::body::Body;
use http::{HeaderValue, Version, header};
use http_body::Body as _;
use hyper::{
    body::Incoming,
    server::conn::http1::{Builder, Connection},
    service::{HttpService, service_fn},
};
use hyper_util::rt::TokioIo;
use kvstore_net::{
    AllowedRequests, CloseReason, ConnectionCloser, ConnectionPermit, GuardedIo, RequestTracker,
};
use kvstore_service::Reason;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    app::App,
    extensions::{EndlessStream, ProbesOnly},
    peer_upgrade::PeerUpgrade,
    problem::{Kind, Problem},
    response::Response,
    watched_bodies::{WatchedRequestBody, WatchedResponseBody},
};

/// A turn of hyper.
pub(crate) struct HyperFallback<'a> {
    pub(crate) http: &'a Builder,
    pub(crate) app: &'a App,
    pub(crate) serves: AllowedRequests,
    /// The answer to the first request, where there is one already.
    pub(crate) response: Option<Response>,
}

/// How it ended.
pub(crate) enum HyperExit<I> {
    /// The fast path goes on.
    FastPath(I),
    /// There is nothing more to do.
    Ended,
    /// It belongs to another protocol.
    Upgraded(PeerUpgrade, I),
    /// It is closed, though the client may be sending still.
    Lingering(I),
    /// It is closed without an answer: this is why.
    Rejected(I, Problem),
}

impl HyperFallback<'_> {
    /// Serves the connection.
    pub(crate) async fn serve<S, R>(
        self,
        io: GuardedIo<S, R>,
        watch: &Arc<RequestTracker>,
        permit: &ConnectionPermit,
        closing: &ConnectionCloser,
    ) -> HyperExit<GuardedIo<S, R>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        let Self { http, app, serves, response } = self;
        let (upgrade, pending_response) = (&OnceLock::new(), &Mutex::new(response));

        let service = service_fn(|mut request: hyper::Request<Incoming>| {
            watch.start_request();
            let keeps_alive = request.version() == Version::HTTP_11
                && !request.headers().contains_key(header::CONNECTION);
            watch.set_between_requests(keeps_alive && request.body().is_end_stream());
            if serves == AllowedRequests::Probes {
                request.extensions_mut().insert(ProbesOnly);
            }
            // An empty body costs no allocation.
            let receive = move |body: Incoming| match body.is_end_stream() {
                true => Body::empty(),
                false => Body::new(WatchedRequestBody::new(body, Arc::clone(watch), keeps_alive)),
            };
            let pending_response =
                pending_response.lock().unwrap_or_else(PoisonError::into_inner).take();
            async move {
                let mut response = match pending_response {
                    Some(response) => response,
                    None => app.handle(request.map(receive)).await,
                };
                if let Some(requested) = response.extensions().get::<PeerUpgrade>() {
                    // There is one at most: the connection is not HTTP after it.
                    let _ = upgrade.set(requested.clone());
                } else if app.is_shutting_down() {
                    response
                        .headers_mut()
                        .insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                if response.headers().contains_key(header::CONNECTION) {
                    watch.set_between_requests(false);
                }
                watch.start_response(response.extensions().get::<EndlessStream>().is_some());
                Ok::<_, Infallible>(
                    response.map(|body| WatchedResponseBody::new(body, Arc::clone(watch))),
                )
            }
        });
        let connection = http.serve_connection(TokioIo::new(io), service);
        let mut until_fast_path = UntilFastPath { connection, watch };
        let end = closing
            .drive(permit, watch, &mut until_fast_path, |future| {
                Pin::new(&mut future.connection).graceful_shutdown()
            })
            .await;
        let parts = until_fast_path.connection.into_parts();
        let mut io = parts.io.into_inner();
        match end {
            CloseReason::Protocol(Ok(NextStep::ResumeFastPath)) => {
                watch.set_between_requests(false);
                io.unread(parts.read_buf);
                HyperExit::FastPath(io)
            }
            CloseReason::Protocol(Ok(_)) if let Some(upgrade) = upgrade.get() => {
                HyperExit::Upgraded(upgrade.clone(), io)
            }
            CloseReason::Protocol(Ok(_)) if !watch.is_read_closed() && !closing.is_draining() => {
                HyperExit::Lingering(io)
            }
            CloseReason::Protocol(Err(error))
                if error.is_timeout() && watch.has_partial_headers() =>
            {
                HyperExit::Rejected(
                    io,
                    Problem::new(
                        Kind::HeaderTimeout,
                        "Send the whole head of the request at once.",
                    ),
                )
            }
            CloseReason::Protocol(Err(_)) if watch.ran_out_of_memory() => {
                HyperExit::Rejected(io, Reason::BuffersFull.into())
            }
            // Its body is not whole, so nothing was done.
            CloseReason::Evicted if watch.is_handling_request() => {
                HyperExit::Rejected(io, Reason::TooManyConnections.into())
            }
            CloseReason::Protocol(_) | CloseReason::Evicted | CloseReason::Aborted => {
                HyperExit::Ended
            }
        }
    }
}

/// What a connection of hyper waits for at its end.
enum NextStep {
    ResumeFastPath,
    Finish,
}

/// A connection of hyper that ends as soon as the fast path wants the next request.
struct UntilFastPath<'a, S: HttpService<Incoming>, I> {
    connection: Connection<I, S>,
    watch: &'a RequestTracker,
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
        if !self.watch.is_handoff_pending() {
            return Poll::Pending;
        }
        // Between two requests it ends at once, and shuts down nothing but itself.
        self.watch.set_keep_open(true);
        Pin::new(&mut self.connection).graceful_shutdown();
        let ended = Pin::new(&mut self.connection).poll(cx);
        self.watch.set_keep_open(false);
        if ended.is_pending() {
            self.watch.set_between_requests(false);
            cx.waker().wake_by_ref();
        }
        Poll::Ready(ready!(ended).map(|()| NextStep::ResumeFastPath))
    }
}
