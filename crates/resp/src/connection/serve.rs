//! Serves the Redis protocol on `kvstore-net` connections. An idle connection holds no buffers, and
//! a busy connection regularly yields to the others.
//!
//! `kvstore-net` is responsible for accepting, limiting and closing connections.

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    task::Poll,
    time::Instant,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, FutureExt as _};
use kvstore_net::{
    AllowedRequests, ClientStream, CloseReason, ConnectionCloser, ConnectionPermit, DropReason,
    ListenerOptions, ListenerProtocol, RequestTracker, accept, close_when_silent,
};
use kvstore_service::{CallerCache, RejectionReason};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    connection::{
        pipeline_tracker::PipelineTracker,
        socket::RespSocket,
        state::{Release, RespConnection},
    },
    error::CommandError,
    limits::{COMMAND_TIMEOUT, PIPELINE_PAUSE},
    node::client::ClientSettings,
    protocol::parse::RespParser,
    server::RespServer,
};

/// The event that ends [`RespConnection::wait`].
enum Wakeup {
    Input,
    Message,
    /// A line for a monitor, or `None` if the monitor has missed a line.
    MonitorLine(Option<Bytes>),
}

impl RespServer {
    /// Serves connections until `release` is canceled. The server then closes the listener, ends
    /// blocking commands, and closes each connection with its next reply. Once `drain` is canceled
    /// too, it closes the remaining connections within the configured time limit. Returns the number
    /// of connections that were closed forcibly.
    // The future is boxed, because an `async fn` would be compiled again by each crate that awaits it.
    pub fn listen(
        self,
        listener: TcpListener,
        options: ListenerOptions,
        release: CancellationToken,
        drain: CancellationToken,
    ) -> BoxFuture<'static, usize> {
        Box::pin(async move {
            let node = Arc::clone(&self.node);
            // The listener closes before the connections do. Otherwise a client could reconnect to
            // this process and conclude that the restart is over.
            let connections = accept(listener, self, options, release).await;
            node.is_stopping.store(true, Ordering::Relaxed);

            let wake_clients = async {
                loop {
                    node.wake_clients();
                    tokio::time::sleep(PIPELINE_PAUSE).await;
                }
            };
            tokio::select! {
                biased;
                never = wake_clients => never,
                aborted = drain.cancelled().then(|()| connections.drain()) => aborted,
            }
        })
    }

    fn connection(
        &self,
        stream: ClientStream,
        tracker: &RequestTracker,
    ) -> Box<RespConnection<'_>> {
        let node = &self.node;
        let id = node.stats.connections.fetch_add(1, Ordering::Relaxed) + node.first_client_id;
        let connection = Box::new(RespConnection {
            node,
            client: Arc::new(ClientSettings::new(id, stream.peer_addr().ok(), Instant::now())),
            socket: RespSocket::new(stream, Arc::clone(&tracker.state), &node.anonymous_budget),
            callers: CallerCache::default(),
            queue: None,
            watched: None,
            subscriptions: None,
            monitor: None,
            incomplete_since: None,
            is_closing: false,
            pipeline: PipelineTracker::default(),
            release: Release::default(),
        });

        connection.register();
        connection
    }
}

impl ListenerProtocol for RespServer {
    // The memory of an idle connection is its task and this future. Tasks have a large alignment,
    // so boxing the future separately lets both fit into smaller allocator blocks.
    fn serve(
        &self,
        stream: ClientStream,
        permit: ConnectionPermit,
        allowed_requests: AllowedRequests,
        closer: &ConnectionCloser,
    ) -> impl Future<Output = ()> + Send {
        // At the connection limit, `kvstore-net` may admit a connection only for health probes.
        // The Redis protocol has no such probes, so the connection is rejected.
        if allowed_requests == AllowedRequests::Probes {
            return Either::Left(Box::pin(async move {
                let _permit = permit;
                closer.reject(stream, &self.overload_response()).await;
            }));
        }

        let tracker = RequestTracker::new(&permit);
        let mut connection = self.connection(stream, &tracker);
        Either::Right(Box::pin(async move {
            {
                let activity = Arc::clone(&connection.client.activity);
                let state = &tracker.state;
                let mut serving = pin!(connection.serve(&tracker, closer));
                // `CLIENT KILL` must also end a connection that is stuck in a command or a reply.
                let mut unless_killed = poll_fn(move |cx| {
                    if activity.is_killed() {
                        state.report_drop(DropReason::Killed);
                        return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
                    }
                    serving.as_mut().poll(cx)
                });

                // The last argument is called when the drain starts. It does nothing, because the
                // main loop checks `closer` itself.
                let CloseReason::Protocol(Ok(())) =
                    closer.drive(&permit, &tracker, &mut unless_killed, |_| ()).await
                else {
                    // Only a main loop that ends with `Ok` has last replies to wait for.
                    return;
                };
            }

            // Let the client read its last replies. During a shutdown, wait only for a client that
            // is still sending a pipeline of writes, and only until that client falls silent.
            let RespConnection { socket, pipeline, .. } = &mut *connection;
            if closer.is_draining() && pipeline.may_have_written() && !pipeline.has_ended() {
                Box::pin(close_when_silent(&mut socket.stream, PIPELINE_PAUSE)).await;
            } else {
                // With an empty response, `reject` only closes the connection gracefully.
                Box::pin(closer.reject(&mut socket.stream, b"")).await;
            }
        }))
    }

    fn overload_response(&self) -> Vec<u8> {
        // Formatting the rejection counts and logs it, but the client gets the wording of Redis.
        let _counted = CommandError::from(RejectionReason::TooManyConnections).into_text();
        self.node.stats.rejected_connections.fetch_add(1, Ordering::Relaxed);
        b"-ERR max number of clients reached\r\n".into()
    }

    fn tls_required_response(&self) -> Vec<u8> {
        b"-ERR this port speaks TLS; connect with rediss://, or with redis-cli --tls\r\n".into()
    }

    fn stop_waiting(&self) {
        self.node.service.stop_watchers();
    }
}

impl RespConnection<'_> {
    /// Runs the connection's main loop. Returns `Ok` if the server closes the connection and the
    /// client has yet to read the last reply.
    #[expect(
        clippy::manual_async_fn,
        reason = "an `async fn` would store its arguments twice for as long as the connection is \
            idle"
    )]
    fn serve(
        &mut self,
        tracker: &RequestTracker,
        closer: &ConnectionCloser,
    ) -> impl Future<Output = io::Result<()>> + Send {
        async move {
            let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
            self.client.activity.set_task(task);
            let mut parser = RespParser::default();

            while !self.is_closing && !self.must_close(closer) {
                if self.is_idle() {
                    if self.may_be_evicted() {
                        tracker.state.mark_idle();
                    }
                    poll_fn(|cx| self.poll_receive(cx, closer)).await?;
                } else if self.has_no_command_to_run() {
                    Box::pin(self.wait(tracker, closer)).await?;
                } else {
                    // More commands are buffered, but other connections get their turn first.
                    tokio::task::yield_now().await;
                }

                tracker.start_request();
                // The future is boxed, so that an idle connection does not hold its memory.
                // Allocating first lets the compiler build it in place.
                let iteration = Box::write(Box::new_uninit(), self.process_input(&mut parser));
                let made_progress = match Box::into_pin(iteration).await {
                    // The client still gets the replies to its earlier commands.
                    Err(error) if self.is_deliberate_close(&error) => break,
                    result => result?,
                };
                self.track_incomplete_command(made_progress);
            }

            // `release` tracks the closing of a connection whose node is stopping or cannot serve.
            if self.release.is_rejecting {
                self.report_unavailable();
            }
            Box::pin(self.socket.finish()).await
        }
    }

    /// Returns whether only a new command can give the connection something to do.
    fn is_idle(&self) -> bool {
        self.socket.input.is_empty() && !self.receives_pushes()
    }

    /// Returns whether the input is empty or holds only part of a command.
    fn has_no_command_to_run(&self) -> bool {
        self.socket.input.is_empty() || self.incomplete_since.is_some()
    }

    /// Returns whether the server has chosen to close the connection instead of sending an error.
    fn is_deliberate_close(&self, error: &io::Error) -> bool {
        self.is_closing && error.kind() == io::ErrorKind::ConnectionAborted
    }

    /// Starts or stops the time limit for receiving the rest of a command.
    #[inline]
    fn track_incomplete_command(&mut self, made_progress: bool) {
        if made_progress || self.socket.input.is_empty() {
            self.incomplete_since = None;
        } else {
            self.incomplete_since.get_or_insert_with(Instant::now);
        }
    }

    /// Returns whether the server sends messages or monitor lines without being asked.
    const fn receives_pushes(&self) -> bool {
        self.subscriptions.is_some() || self.monitor.is_some()
    }

    /// Returns whether the connection may be closed to make room for another one. That excludes an
    /// open `MULTI` (`queue`), a `WATCH` and `CLIENT NO-EVICT`.
    fn may_be_evicted(&self) -> bool {
        self.queue.is_none() && self.watched.is_none() && !self.client.no_evict
    }

    /// Waits for the rest of a command. A subscriber or a monitor also waits for its next message
    /// or line. Those two waits end with `PermissionDenied` if the caller's token is revoked.
    async fn wait(
        &mut self,
        tracker: &RequestTracker,
        closer: &ConnectionCloser,
    ) -> io::Result<()> {
        let incomplete_since = self.incomplete_since;
        let subscriber = self.subscriptions.as_ref().map(|subscriptions| {
            (Arc::clone(&subscriptions.mailbox), Arc::clone(&subscriptions.caller))
        });
        let message = async {
            let Some((mailbox, caller)) = subscriber else { return pending().await };
            let revocation = caller.revocation();
            let woken = revocation.run_until_cancelled_owned(mailbox.wakeup.notified()).await;
            woken.ok_or(io::Error::from(io::ErrorKind::PermissionDenied))
        };

        // The monitor is moved out during the wait, because receiving input borrows all of `self`.
        let mut monitor = self.monitor.take();
        let line = async {
            let Some(monitor) = &mut monitor else { return pending().await };
            let line = monitor.caller.revocation().run_until_cancelled_owned(monitor.lines.recv());
            line.await.ok_or(io::Error::from(io::ErrorKind::PermissionDenied))
        };

        let timeout = async {
            let Some(since) = incomplete_since else { return pending().await };
            tracker.state.mark_stalled();
            tokio::time::sleep_until((since + COMMAND_TIMEOUT).into()).await;
            tracker.state.report_drop(DropReason::ReceiveTimeout);
        };

        let result = tokio::select! {
            received = poll_fn(|cx| self.poll_receive(cx, closer)) => {
                received.map(|()| Wakeup::Input)
            }
            message = message => message.map(|()| Wakeup::Message),
            line = line => line.map(Wakeup::MonitorLine),
            () = timeout => Err(io::ErrorKind::TimedOut.into()),
        };
        self.monitor = monitor;
        tracker.state.clear_stalled();

        match result {
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                self.socket.report_drop(DropReason::MemoryFull);
                self.close_with_error(RejectionReason::MemoryFull.into()).await
            }
            // A client that has only stopped sending still gets its replies. A *barrier* holds back
            // a subscriber's replies until the messages that were published earlier have been sent.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && self.has_barriers() => {
                self.is_closing = true;
                self.wait_for_barriers().await
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                self.socket.report_drop(DropReason::TokenRevoked);
                Err(error)
            }
            Err(error) => Err(error),
            Ok(Wakeup::MonitorLine(line)) => self.send_monitor_line(line).await,
            Ok(Wakeup::Input | Wakeup::Message) => Ok(()),
        }
    }
}
