//! Fast path of plain requests, before hyper: a short request for one key that came whole is parsed, answered and sent without header maps
//! and body streams.
//!
//! What it checks and does are calls that the views' way makes too, so that both give the same answers. Whatever it does not take goes to
//! hyper from its first byte on. A request whose answer only hyper can send goes there with that answer: none is carried out twice.

mod answer;
mod request;

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Poll, ready},
    time::Duration,
};

use http::{HeaderMap, StatusCode};
use kvstore_net::{Closing, GuardedIo, Watch};
use kvstore_service::{CallerCache, Demand, PutAnswer, PutValue, ReadAnswer, Session};
use kvstore_types::{Consistency, Projection, limits::INLINE_VALUE_BYTES_MAX};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    time::{Instant, Sleep},
};
use tokio_util::io::poll_read_buf;

use self::{
    answer::Answers,
    request::{Parsed, Plain, Shape},
};
use crate::{
    app::{App, Exchange, catching},
    authentication::bearer_token,
    limits::BODY_COPIES,
    operation::Operation,
    problem::Problem,
    request::key,
    response::Response,
    serializers::put_body::{PutBody, parse_put},
    state::Shared,
    views,
};

/// Answers to requests that came together are sent together, up to about so many bytes.
const SENT_BYTES_MAX: usize = 16 << 10;
/// Room for what is read at one time.
const READ_BYTES: usize = 4 << 10;
/// How long the rest of a request is waited for, as where a client sends head and body apart.
const REST_WAIT: Duration = Duration::from_millis(20);

/// Whether the fast path takes what begins with these bytes.
pub(crate) fn wants(bytes: &[u8]) -> bool {
    request::is_about_one_key(bytes) && matches!(request::parse(bytes), Parsed::Plain(_))
}

/// How the fast path ended.
pub(crate) enum Left {
    /// The client has gone, or was idle for too long, or the server stops.
    Closed,
    /// These bytes are hyper's. The first request among them may have its answer already.
    Rest(Vec<u8>, Option<Response>),
}

/// The fast path on one connection.
pub(crate) struct FastPath<'a> {
    app: &'a App,
    watch: &'a Watch,
    closing: &'a Closing,
    client: Client,
    answers: Answers<'a>,
}

/// What became of a request.
enum Done {
    /// Its answer is among those to be sent.
    Answered,
    /// Nothing was done.
    Refused,
    /// Only hyper can send its answer.
    Long(Response),
    /// Its client has gone.
    Abandoned,
}

impl<'a> FastPath<'a> {
    pub(crate) fn new(app: &'a App, watch: &'a Watch, closing: &'a Closing) -> Self {
        Self { app, watch, closing, client: Client::default(), answers: Answers::new(closing) }
    }

    /// Answers plain requests until another one comes. `idle` ends after the time for which an idle connection is kept.
    pub(crate) async fn serve<S, R>(
        &mut self,
        stream: &mut GuardedIo<S, R>,
        mut idle: Idle<'_>,
    ) -> io::Result<Left>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        let mut input = Vec::new();
        while self.wait(stream, &mut input, &mut idle).await? {
            if let Some(left) = self.answer_all(stream, &mut input).await? {
                return Ok(left);
            }
        }
        Ok(Left::Closed)
    }

    /// Answers the requests that have come. How the fast path ends, where it does.
    async fn answer_all<S, R>(
        &mut self,
        stream: &mut GuardedIo<S, R>,
        input: &mut Vec<u8>,
    ) -> io::Result<Option<Left>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        let stops = self.closing.is_draining() || self.app.is_leaving();
        while !input.is_empty() {
            let (length, done) = match request::parse(input) {
                Parsed::Plain(plain) if !stops => {
                    self.watch.begin();
                    let done = stream.unless_abandoned(pin!(self.answer(&plain))).await;
                    (plain.bytes.len(), done.unwrap_or(Ok(Done::Abandoned))?)
                }
                Parsed::Partial(has_head) => {
                    self.send(stream).await?;
                    if self.has_rest(stream, input, has_head).await? {
                        continue;
                    }
                    (0, Done::Refused)
                }
                Parsed::Plain(_) | Parsed::Other => (0, Done::Refused),
            };
            if !matches!(done, Done::Answered)
                || self.answers.closes
                || self.answers.bytes.len() >= SENT_BYTES_MAX
            {
                self.send(stream).await?;
            }
            match done {
                Done::Answered if self.answers.closes => return Ok(Some(Left::Closed)),
                Done::Abandoned => return Ok(Some(Left::Closed)),
                Done::Answered => drop(input.drain(..length)),
                Done::Refused => return Ok(Some(Left::Rest(std::mem::take(input), None))),
                Done::Long(answer) => {
                    return Ok(Some(Left::Rest(std::mem::take(input), Some(answer))));
                }
            }
        }
        self.send(stream).await?;
        Ok(None)
    }

    /// Reads more of a request, if it comes at once.
    async fn has_rest<S: AsyncRead + Unpin>(
        &self,
        stream: &mut S,
        input: &mut Vec<u8>,
        has_head: bool,
    ) -> io::Result<bool> {
        if has_head {
            self.watch.begin();
        }
        let read = tokio::time::timeout(REST_WAIT, read(stream, input)).await;
        self.watch.answered(false);
        Ok(read.unwrap_or(Ok(0))? > 0)
    }

    /// Reads what comes next; `false` where nothing does for too long, or the client has gone, or the server stops.
    async fn wait<S: AsyncRead + Unpin>(
        &self,
        stream: &mut S,
        input: &mut Vec<u8>,
        idle: &mut Idle<'_>,
    ) -> io::Result<bool> {
        input.reserve(READ_BYTES);
        poll_fn(|cx| {
            if let Poll::Ready(read) = poll_read_buf(Pin::new(&mut *stream), cx, input) {
                return Poll::Ready(read.map(|bytes| bytes > 0));
            }
            while !self.closing.is_draining() {
                ready!(idle.timer.as_mut().poll(cx));
                let left = idle.limit.saturating_sub(self.watch.seat.idle_for());
                if left.is_zero() {
                    break;
                }
                idle.timer.as_mut().reset(Instant::now() + left);
            }
            Poll::Ready(Ok(false))
        })
        .await
    }

    async fn send<S: AsyncWrite + Unpin>(&mut self, stream: &mut S) -> io::Result<()> {
        if !self.answers.bytes.is_empty() {
            stream.write_all(&self.answers.bytes).await?;
            // TLS may have kept a part.
            stream.flush().await?;
            self.answers.clear();
        }
        self.watch.answered(false);
        self.watch.seat.ended();
        Ok(())
    }

    /// Answers a request.
    async fn answer(&mut self, plain: &Plain<'_>) -> io::Result<Done> {
        let answer = match (plain.shape, self.app.direct()) {
            (Shape::Get, Some(api)) => self.get(api, plain).await,
            (Shape::Put, Some(api)) => self.put(api, plain).await,
            _ => match plain.request() {
                Some(request) => Err(Some(self.app.answer(request).await)),
                None => Err(None),
            },
        };
        match answer {
            Ok(()) => Ok(Done::Answered),
            Err(None) => Ok(Done::Refused),
            Err(Some(answer)) => {
                let left = self.answers.response(answer).await.map_err(io::Error::other)?;
                Ok(left.map_or(Done::Answered, Done::Long))
            }
        }
    }

    /// Reads an entry. An error is an answer that was not written yet; none, that nothing was done.
    async fn get(&mut self, api: &Shared, plain: &Plain<'_>) -> Result<(), Option<Response>> {
        let key = key::of_path(plain.key).map_err(|_| None)?;
        let session = self.client.enter(api, plain, 0).ok_or(None)?;
        let exchange = Exchange::plain(Operation::ReadValue);
        let read = async {
            Ok(session.read_value(&key, Projection::Full, Consistency::Linearizable).await)
        };
        match catching(read).await {
            Ok(Ok(ReadAnswer { entry: Some(entry), .. }))
                if entry.header.value_len <= INLINE_VALUE_BYTES_MAX as u64 =>
            {
                self.answers.entry(&entry, None);
                exchange.answered(api, StatusCode::OK);
                Ok(())
            }
            read => Err(Some(exchange.finish(api, read.and_then(views::shown)))),
        }
    }

    /// Stores a value, with the same results.
    async fn put(&mut self, api: &Shared, plain: &Plain<'_>) -> Result<(), Option<Response>> {
        let key = key::of_path(plain.key).map_err(|_| None)?;
        let PutBody { value, expiry } = parse_put(plain.body).map_err(|_| None)?;
        let session =
            self.client.enter(api, plain, plain.body.len() as u64 * BODY_COPIES).ok_or(None)?;
        let exchange = Exchange::plain(Operation::PutValue);
        let put =
            PutValue { key: key.clone(), value, expiry, condition: None, idempotency_key: None };
        match catching(async { session.put_value(put).await.map_err(Problem::from) }).await {
            Ok(PutAnswer::Stored { entry, created, replayed: false }) => {
                self.answers.entry(&entry, Some((&key, created)));
                exchange.answered(api, if created { StatusCode::CREATED } else { StatusCode::OK });
                Ok(())
            }
            answer => {
                let answer = answer.and_then(|answer| views::put_answer(answer, &HeaderMap::new()));
                Err(Some(exchange.finish(api, views::named(answer, &key))))
            }
        }
    }
}

/// What a connection's last request was checked for.
#[derive(Default)]
struct Client {
    host: Vec<u8>,
    caller: CallerCache,
}

impl Client {
    /// Admits a request. Where it is refused nothing is taken or reported: it goes the views' way, which answers with the reason.
    fn enter<'a>(
        &'a mut self,
        api: &'a Shared,
        plain: &Plain<'_>,
        bytes: u64,
    ) -> Option<Session<'a>> {
        if plain.host.is_empty() || self.host != plain.host {
            std::str::from_utf8(plain.host).ok().filter(|host| api.hosts.admits(host))?;
            plain.host.clone_into(&mut self.host);
        }
        let caller = self.caller.caller(&api.service, bearer_token(plain.authorization)).ok()?;
        api.service.enter(caller, Demand::Entries { bytes }).ok()
    }
}

/// The limit of an idle connection. Its timer is set anew once it has run out, and not for each request.
pub(crate) struct Idle<'a> {
    pub(crate) timer: Pin<&'a mut Sleep>,
    pub(crate) limit: Duration,
}

/// Reads some bytes.
async fn read<S: AsyncRead + Unpin>(stream: &mut S, input: &mut Vec<u8>) -> io::Result<usize> {
    input.reserve(READ_BYTES);
    poll_fn(|cx| poll_read_buf(Pin::new(&mut *stream), cx, input)).await
}
