//! Redis's protocol on the connections of `kvstore-net`: each connection waits without a buffer, and takes turns with the others.
//!
//! How connections are accepted, limited and ended is not known here.

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    task::Poll,
    time::Instant,
};

use futures_util::future::{BoxFuture, Either};
use kvstore_net::{Closing, End, ListenerOptions, Place, Protocol, Serves, Stream, Watch, listen};
use kvstore_service::{CallerCache, Reason, Service};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    client::Client,
    commands::TABLE,
    connection::{Connection, Request},
    error::Failure,
    limits::{
        ANONYMOUS_ARGUMENTS_MAX, ANONYMOUS_COMMAND_BYTES_MAX, ARGUMENTS_MAX, COMMAND_TIMEOUT,
        TURN_BYTES_MAX, TURN_COMMANDS_MAX,
    },
    metrics::Metrics,
    node::Node,
    parse::{Bounds, Parser, ProtocolError},
    socket::Socket,
};

/// Serves until `shutdown` is cancelled, then drains within the limit. Returns how many connections were cut.
//
// Boxed: an `async fn` would be compiled again by each crate that awaits it.
pub fn serve(
    listener: TcpListener,
    service: Service,
    options: ListenerOptions,
    shutdown: CancellationToken,
) -> BoxFuture<'static, usize> {
    let port = listener.local_addr().map_or(0, |address| address.port());
    let protocol = Resp { node: Arc::new(Node::new(service, port)), metrics: Metrics::new(&TABLE) };
    Box::pin(listen(listener, protocol, options, shutdown))
}

struct Resp {
    node: Arc<Node>,
    metrics: Metrics,
}

impl Resp {
    fn connection(&self, stream: Stream, watch: &Watch) -> Box<Connection<'_>> {
        let id = self.node.stats.connections.fetch_add(1, Ordering::Relaxed) + 1;
        let connection = Box::new(Connection {
            node: &self.node,
            metrics: &self.metrics,
            client: Arc::new(Client::new(id, stream.peer_addr().ok(), Instant::now())),
            socket: Socket::new(stream, Arc::clone(&watch.seat), &self.node.anonymous_budget),
            callers: CallerCache::default(),
            queue: None,
            watched: None,
            subscriptions: None,
            incomplete_since: None,
            is_ending: false,
        });
        connection.register();
        connection
    }
}

impl Protocol for Resp {
    // An idle connection is its task and this future. Apart they fit smaller blocks of the allocator, since a task is aligned.
    fn serve(
        &self,
        stream: Stream,
        place: Place,
        serves: Serves,
        closing: &Closing,
    ) -> impl Future<Output = ()> + Send {
        if serves == Serves::Probes {
            return Either::Left(Box::pin(async move {
                let _place = place;
                closing.refuse(stream, &self.refusal()).await;
            }));
        }
        let watch = Watch::new(&place);
        let mut connection = self.connection(stream, &watch);
        Either::Right(Box::pin(async move {
            let End::Protocol(Ok(())) = closing
                .drive(&place, &watch, &mut pin!(connection.serve(&watch, closing)), |_| ())
                .await
            else {
                return;
            };
            Box::pin(closing.refuse(&mut connection.socket.stream, b"")).await;
        }))
    }

    fn refusal(&self) -> Vec<u8> {
        let _counted = Failure::from(Reason::TooManyConnections).into_text();
        self.node.stats.rejected_connections.fetch_add(1, Ordering::Relaxed);
        b"-ERR max number of clients reached\r\n".into()
    }

    fn refusal_without_tls(&self) -> Vec<u8> {
        b"-ERR this port speaks TLS; connect with rediss://, or with redis-cli --tls\r\n".into()
    }

    fn stop_waiting(&self) {
        self.node.service.stop_listeners();
    }
}

impl Connection<'_> {
    /// `Ok` where the server ends the connection, and the client is still to read the last reply.
    #[expect(
        clippy::manual_async_fn,
        reason = "an `async fn` would keep its arguments twice for as long as the connection is idle"
    )]
    fn serve(
        &mut self,
        watch: &Watch,
        closing: &Closing,
    ) -> impl Future<Output = io::Result<()>> + Send {
        async move {
            let mut parser = Parser::default();
            while !self.is_ending && !closing.is_draining() {
                if self.socket.input.is_empty() && self.subscriptions.is_none() {
                    if self.queue.is_none() && self.watched.is_none() && !self.client.keeps_place {
                        watch.seat.ended();
                    }
                    poll_fn(|cx| self.poll_receive(cx, closing)).await?;
                } else if self.socket.input.is_empty() || self.incomplete_since.is_some() {
                    Box::pin(self.wait(watch, closing)).await?;
                } else {
                    tokio::task::yield_now().await;
                }
                watch.begin();
                // Boxed, so that an idle connection does not hold its memory.
                let has_answered = Box::pin(self.turn(&mut parser)).await?;
                self.incomplete_since = (!has_answered && !self.socket.input.is_empty())
                    .then(|| self.incomplete_since.unwrap_or_else(Instant::now));
            }
            Box::pin(self.socket.finish()).await
        }
    }

    fn poll_receive(
        &mut self,
        cx: &mut std::task::Context<'_>,
        closing: &Closing,
    ) -> Poll<io::Result<()>> {
        self.socket.send_backlog(cx)?;
        if closing.is_draining() {
            Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
        } else {
            self.socket.poll_receive(cx)
        }
    }

    /// Waits for the rest of a command, or as a subscriber for a command or a message.
    async fn wait(&mut self, watch: &Watch, closing: &Closing) -> io::Result<()> {
        let incomplete_since = self.incomplete_since;
        let subscriber = self.subscriptions.as_ref().map(|subscriptions| {
            (Arc::clone(&subscriptions.mailbox), Arc::clone(&subscriptions.caller))
        });
        let message = async {
            let Some((mailbox, caller)) = subscriber else { return pending().await };
            caller
                .ended()
                .run_until_cancelled_owned(mailbox.filled.notified())
                .await
                .ok_or(io::ErrorKind::PermissionDenied.into())
        };
        let timeout = async {
            let Some(since) = incomplete_since else { return pending().await };
            watch.seat.waits_for_client();
            tokio::time::sleep_until((since + COMMAND_TIMEOUT).into()).await;
        };
        let waited = tokio::select! {
            received = poll_fn(|cx| self.poll_receive(cx, closing)) => received,
            message = message => message,
            () = timeout => Err(io::ErrorKind::TimedOut.into()),
        };
        watch.seat.goes_on();
        match waited {
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                self.end_with(Reason::MemoryFull.into()).await
            }
            waited => waited,
        }
    }

    /// Answers the commands that have come whole, within the limits of a turn. `false` where there was none.
    async fn turn(&mut self, parser: &mut Parser) -> io::Result<bool> {
        let (node, body_bytes) = (self.node, self.node.service.limits().body_bytes_max);
        // Without a token a turn is one command, which may be the AUTH that allows a large next one.
        let (bounds, commands_max) = if self.has_token() {
            self.socket.trust(node.service.budget(), &node.reply_budget, body_bytes);
            (Bounds { arguments: ARGUMENTS_MAX, bytes: body_bytes }, TURN_COMMANDS_MAX)
        } else {
            (Bounds { arguments: ANONYMOUS_ARGUMENTS_MAX, bytes: ANONYMOUS_COMMAND_BYTES_MAX }, 1)
        };
        let estimate = (self.socket.input.len() / 32).min(commands_max) + 1;
        let (mut words, mut ends, mut parsed) =
            (Vec::with_capacity(estimate * 3), Vec::with_capacity(estimate), 0);
        let mut fault = None;
        while ends.len() < commands_max && parsed < TURN_BYTES_MAX {
            match parser.next(&mut self.socket.input, parsed, bounds, &mut words) {
                Ok(Some(end)) => parsed = end,
                unparsed => {
                    fault = unparsed.err();
                    break;
                }
            }
            ends.push(words.len());
        }
        // Splitting a buffer that is still growing would have it copied.
        let bytes = if parsed > 0 {
            self.socket.input.split_to(parsed).freeze()
        } else {
            bytes::Bytes::new()
        };
        let (mut requests, mut start) = (Vec::with_capacity(ends.len()), 0);
        for end in ends {
            let words = words.get(std::mem::replace(&mut start, end)..end).unwrap_or_default();
            let Some(name) = words.first().and_then(|name| bytes.get(name.clone())) else {
                continue;
            };
            let (place, spec) = TABLE.find(name).unzip();
            requests.push(Request {
                spec,
                place: place.unwrap_or(TABLE.specs.len()),
                bytes: &bytes,
                words,
            });
        }
        self.answer_all(&requests).await?;
        if self.subscriptions.is_some() {
            Box::pin(self.deliver()).await?;
        }
        match fault {
            Some(ProtocolError::Malformed(text)) if !self.is_ending => {
                Box::pin(self.end_with(text.into())).await?
            }
            Some(_) => self.is_ending = true,
            None => {}
        }
        self.socket.end_turn().await?;
        Ok(parsed > 0)
    }

    /// Sends the error after which the rest of the input can't be read.
    async fn end_with(&mut self, failure: Failure) -> io::Result<()> {
        self.is_ending = true;
        self.socket.input.clear();
        self.socket.send(failure.into_reply(), self.client.version).await
    }
}
