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
use kvstore_net::{Closing, End, GuardedIo, Place, Serves, Watch};
use kvstore_service::Reason;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    app::App,
    cluster_link::Link,
    marks::{Endless, ProbesOnly},
    problem::{Kind, Problem},
    response::Response,
    watched_bodies::{Answering, Receiving},
};

/// A turn of hyper.
pub(crate) struct HyperTurn<'a> {
    pub(crate) http: &'a Builder,
    pub(crate) app: &'a App,
    pub(crate) serves: Serves,
    /// The answer to the first request, where there is one already.
    pub(crate) answer: Option<Response>,
}

/// How it ended.
pub(crate) enum Turn<I> {
    /// The fast path goes on.
    Wanted(I),
    /// There is nothing more to do.
    Ended,
    /// It belongs to another protocol.
    Linked(Link, I),
    /// It is closed, though the client may be sending still.
    Lingers(I),
    /// It is closed without an answer: this is why.
    Refused(I, Problem),
}

impl HyperTurn<'_> {
    /// Serves the connection.
    pub(crate) async fn serve<S, R>(
        self,
        io: GuardedIo<S, R>,
        watch: &Arc<Watch>,
        place: &Place,
        closing: &Closing,
    ) -> Turn<GuardedIo<S, R>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        let Self { http, app, serves, answer } = self;
        let (link, ready_answer) = (&OnceLock::new(), &Mutex::new(answer));

        let service = service_fn(|mut request: hyper::Request<Incoming>| {
            watch.begin();
            let keeps_alive = request.version() == Version::HTTP_11
                && !request.headers().contains_key(header::CONNECTION);
            watch.set_between(keeps_alive && request.body().is_end_stream());
            if serves == Serves::Probes {
                request.extensions_mut().insert(ProbesOnly);
            }
            // An empty body costs no allocation.
            let receive = move |body: Incoming| match body.is_end_stream() {
                true => Body::empty(),
                false => Body::new(Receiving::new(body, Arc::clone(watch), keeps_alive)),
            };
            let ready_answer = ready_answer.lock().unwrap_or_else(PoisonError::into_inner).take();
            async move {
                let mut answer = match ready_answer {
                    Some(answer) => answer,
                    None => app.answer(request.map(receive)).await,
                };
                if let Some(taken) = answer.extensions().get::<Link>() {
                    // There is one at most: the connection is not HTTP after it.
                    let _ = link.set(taken.clone());
                } else if app.is_leaving() {
                    answer
                        .headers_mut()
                        .insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                if answer.headers().contains_key(header::CONNECTION) {
                    watch.set_between(false);
                }
                watch.answered(answer.extensions().get::<Endless>().is_some());
                Ok::<_, Infallible>(answer.map(|body| Answering::new(body, Arc::clone(watch))))
            }
        });
        let connection = http.serve_connection(TokioIo::new(io), service);
        let mut until_wanted = UntilWanted { connection, watch };
        let end = closing
            .drive(place, watch, &mut until_wanted, |turn| {
                Pin::new(&mut turn.connection).graceful_shutdown()
            })
            .await;
        let parts = until_wanted.connection.into_parts();
        let mut io = parts.io.into_inner();
        match end {
            End::Protocol(Ok(Waits::ForFastPath)) => {
                watch.set_between(false);
                io.unread(parts.read_buf);
                Turn::Wanted(io)
            }
            End::Protocol(Ok(_)) if let Some(link) = link.get() => Turn::Linked(link.clone(), io),
            End::Protocol(Ok(_)) if !watch.has_ended() && !closing.is_draining() => {
                Turn::Lingers(io)
            }
            End::Protocol(Err(error)) if error.is_timeout() && watch.has_partial_head() => {
                Turn::Refused(
                    io,
                    Problem::new(Kind::HeadTimeout, "Send the whole head of the request at once."),
                )
            }
            End::Protocol(Err(_)) if watch.had_no_room() => {
                Turn::Refused(io, Reason::BuffersFull.into())
            }
            // Its body is not whole, so nothing was done.
            End::Evicted if watch.is_answering() => {
                Turn::Refused(io, Reason::TooManyConnections.into())
            }
            End::Protocol(_) | End::Evicted | End::Cut => Turn::Ended,
        }
    }
}

/// What a connection of hyper waits for at its end.
enum Waits {
    ForFastPath,
    ForNothing,
}

/// A connection of hyper that ends as soon as the fast path wants the next request.
struct UntilWanted<'a, S: HttpService<Incoming>, I> {
    connection: Connection<I, S>,
    watch: &'a Watch,
}

impl<S, I, B> Future for UntilWanted<'_, S, I>
where
    S: HttpService<Incoming, ResBody = B>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    I: hyper::rt::Read + hyper::rt::Write + Unpin,
    B: http_body::Body + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Output = hyper::Result<Waits>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(ended) = Pin::new(&mut self.connection).poll(cx) {
            return Poll::Ready(ended.map(|()| Waits::ForNothing));
        }
        if !self.watch.is_wanted() {
            return Poll::Pending;
        }
        // Between two requests it ends at once, and shuts down nothing but itself.
        self.watch.stay_open(true);
        Pin::new(&mut self.connection).graceful_shutdown();
        let ended = Pin::new(&mut self.connection).poll(cx);
        self.watch.stay_open(false);
        if ended.is_pending() {
            self.watch.set_between(false);
            cx.waker().wake_by_ref();
        }
        Poll::Ready(ready!(ended).map(|()| Waits::ForFastPath))
    }
}
