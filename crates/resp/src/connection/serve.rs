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

use futures_util::future::{BoxFuture, Either, FutureExt as _};
use kvstore_net::{
    AllowedRequests, ClientStream, CloseReason, ConnectionCloser, ConnectionPermit, DropReason,
    ListenerOptions, ListenerProtocol, RequestTracker, accept, close_when_silent,
};
use kvstore_service::{CallerCache, RejectionReason, long_work};
use smallvec::SmallVec;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    connection::{
        pipeline_tracker::PipelineTracker,
        socket::RespSocket,
        state::{Release, RespConnection, RespRequest},
    },
    error::CommandError,
    limits::{
        ANONYMOUS_ARGUMENTS_MAX, ANONYMOUS_COMMAND_BYTES_MAX, ARGUMENTS_MAX, COMMAND_TIMEOUT,
        ITERATION_BYTES_MAX, ITERATION_COMMANDS_MAX, PIPELINE_PAUSE,
    },
    node::client::ClientSettings,
    protocol::parse::{CommandLimits, ProtocolError, RespParser},
    server::RespServer,
};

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
            // The listener closes first, because a client that could reconnect would take that for
            // the end of the restart.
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
                let CloseReason::Protocol(Ok(())) =
                    closer.drive(&permit, &tracker, &mut unless_killed, |_| ()).await
                else {
                    return;
                };
            }

            let RespConnection { socket, pipeline, .. } = &mut *connection;
            if closer.is_draining() && pipeline.may_have_written() && !pipeline.has_ended() {
                Box::pin(close_when_silent(&mut socket.stream, PIPELINE_PAUSE)).await;
            } else {
                Box::pin(closer.reject(&mut socket.stream, b"")).await;
            }
        }))
    }

    fn overload_response(&self) -> Vec<u8> {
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
                if self.socket.input.is_empty()
                    && self.subscriptions.is_none()
                    && self.monitor.is_none()
                {
                    if self.queue.is_none() && self.watched.is_none() && !self.client.no_evict {
                        tracker.state.mark_idle();
                    }
                    poll_fn(|cx| self.poll_receive(cx, closer)).await?;
                } else if self.socket.input.is_empty() || self.incomplete_since.is_some() {
                    Box::pin(self.wait(tracker, closer)).await?;
                } else {
                    tokio::task::yield_now().await;
                }

                tracker.start_request();
                // The future is boxed, so that an idle connection does not hold its memory.
                // Allocating first lets the compiler build it in place.
                let iteration = Box::write(Box::new_uninit(), self.process_input(&mut parser));
                let made_progress = match Box::into_pin(iteration).await {
                    // The client still gets the replies to its earlier commands.
                    Err(error)
                        if self.is_closing && error.kind() == io::ErrorKind::ConnectionAborted =>
                    {
                        break;
                    }
                    result => result?,
                };
                self.incomplete_since = (!made_progress && !self.socket.input.is_empty())
                    .then(|| self.incomplete_since.unwrap_or_else(Instant::now));
            }

            if self.release.is_rejecting {
                self.report_unavailable();
            }
            Box::pin(self.socket.finish()).await
        }
    }

    /// Waits for the rest of a command. A subscriber or a monitor also waits for its next message
    /// or line.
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
            received = poll_fn(|cx| self.poll_receive(cx, closer)) => received.map(|()| None),
            message = message => message.map(|()| None),
            line = line => line.map(Some),
            () = timeout => Err(io::ErrorKind::TimedOut.into()),
        };
        self.monitor = monitor;
        tracker.state.clear_stalled();

        match result {
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                self.socket.report_drop(DropReason::MemoryFull);
                self.close_with_error(RejectionReason::MemoryFull.into()).await
            }
            // A client that has only stopped sending still gets its replies.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && self.has_barriers() => {
                self.is_closing = true;
                self.wait_for_barriers().await
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                self.socket.report_drop(DropReason::TokenRevoked);
                Err(error)
            }
            Ok(Some(line)) => self.send_monitor_line(line).await,
            result => result.map(drop),
        }
    }

    /// Runs one iteration of the main loop, which executes the fully received commands up to the
    /// per-iteration limits. Returns `false` if there was no complete command.
    async fn process_input(&mut self, parser: &mut RespParser) -> io::Result<bool> {
        let (node, body_bytes) = (self.node, self.node.service.limits().body_bytes_max);
        // An unauthenticated connection runs one command per iteration, because that command may be
        // the `AUTH` that allows the next one to be large.
        let (bounds, commands_max) = if self.has_token() {
            self.socket.set_authenticated(node.service.budget(), &node.reply_budget, body_bytes);
            (CommandLimits { arguments: ARGUMENTS_MAX, bytes: body_bytes }, ITERATION_COMMANDS_MAX)
        } else {
            let arguments = ANONYMOUS_ARGUMENTS_MAX;
            let bytes = ANONYMOUS_COMMAND_BYTES_MAX;
            (CommandLimits { arguments, bytes }, 1)
        };
        if !self.socket.input.is_empty() {
            self.pipeline.receive(self.release.since.is_none());
        }
        let has_backlog = self.socket.input.len() >= ITERATION_BYTES_MAX;
        let estimate = (self.socket.input.len() / 32).min(commands_max) + 1;
        let mut argument_ranges = SmallVec::with_capacity(estimate * 3);
        let mut ends = SmallVec::<[_; 4]>::with_capacity(estimate);
        let mut parsed = 0;
        let mut protocol_error = None;
        while ends.len() < commands_max && parsed < self.socket.input.len().min(ITERATION_BYTES_MAX)
        {
            match parser.next(&mut self.socket.input, parsed, bounds, &mut argument_ranges) {
                Ok(Some(end)) => parsed = end,
                unparsed => {
                    protocol_error = unparsed.err();
                    break;
                }
            }
            ends.push(argument_ranges.len());
        }
        // If no command is complete yet, leave the input buffer as it is. It is still growing, and
        // splitting it would force a copy.
        let bytes = if parsed > 0 {
            self.socket.input.split_to(parsed).freeze()
        } else {
            bytes::Bytes::new()
        };
        let mut requests = SmallVec::<[_; 4]>::with_capacity(ends.len());
        let mut start = 0;
        for end in ends {
            let argument_ranges =
                argument_ranges.get(std::mem::replace(&mut start, end)..end).unwrap_or_default();
            let Some(name) = argument_ranges.first().and_then(|name| bytes.get(name.clone()))
            else {
                continue;
            };
            let (table_index, spec) = COMMAND_TABLE.find(name).unzip();
            let table_index = table_index.unwrap_or(COMMAND_TABLE.specs.len());
            requests.push(RespRequest { spec, table_index, bytes: &bytes, argument_ranges });
        }
        if parsed > 0 {
            self.pipeline.start(requests.len() == 1 && self.socket.input.is_empty());
        }
        if argument_ranges.len() < 2 * long_work::ITEMS_MIN || parsed <= ITERATION_BYTES_MAX {
            self.execute_pipeline(&requests).await?;
        } else {
            Box::pin(long_work::run(|| true, self.execute_pipeline(&requests))).await?;
        }
        if has_backlog || requests.len() == ITERATION_COMMANDS_MAX {
            self.extend_release();
        }
        self.socket.set_subscriber(self.mailbox());
        let has_unsubscribed =
            self.subscriptions.is_some() && Box::pin(self.pass_open_barriers()).await?;
        if node.channels.cluster.is_some()
            && (has_unsubscribed || requests.iter().any(RespRequest::changes_subscriptions))
        {
            Box::pin(self.wait_for_other_nodes()).await;
        }
        if self.subscriptions.is_some() {
            Box::pin(self.deliver()).await?;
        }
        if self.monitor.is_some() {
            Box::pin(self.send_monitor_lines()).await?;
        }
        match protocol_error.inspect(|error| self.report_protocol_error(error)) {
            Some(
                ProtocolError::Malformed(text)
                | ProtocolError::TooManyArguments(text)
                | ProtocolError::TooLarge(text),
            ) if !self.is_closing => Box::pin(self.close_with_error(text.into())).await?,
            Some(_) => self.is_closing = true,
            None => {}
        }

        let queued_commands = self.queue.as_ref().map(|queue| queue.calls.len());
        self.client.activity.set_modes(self.monitor.is_some(), queued_commands);

        // The input buffer can be reused only if nothing refers to it.
        drop(requests);
        drop(bytes);
        self.end_iteration(parsed > 0).await?;
        self.socket.set_subscriber(None);
        Ok(parsed > 0)
    }

    /// Sends the remaining replies, and notes whether the client was waiting for them.
    async fn end_iteration(&mut self, has_run_commands: bool) -> io::Result<()> {
        if self.may_be_last_reply() {
            Box::pin(self.close_with_last_reply()).await;
        } else if has_run_commands
            && self.pipeline.may_have_written()
            && self.socket.input.is_empty()
        {
            // An error can be ignored here, because it recurs at the next read.
            let _ = poll_fn(|cx| Poll::Ready(self.socket.poll_receive(cx))).await;
        }
        self.socket.end_iteration().await?;
        if has_run_commands {
            self.pipeline.finish(!self.socket.input.is_empty());
        }
        Ok(())
    }

    /// Sends the reply for an error that makes the remaining input unusable, discards that input
    /// and marks the connection for closing.
    async fn close_with_error(&mut self, error: CommandError) -> io::Result<()> {
        self.is_closing = true;
        self.socket.input.clear();
        self.wait_for_barriers().await?;
        self.socket.send(error.into_reply(), self.client.version).await
    }

    fn report_protocol_error(&self, error: &ProtocolError) {
        self.socket.report_drop(DropReason::ProtocolError);
        match error {
            // A client that has not authenticated has lower limits, which no setting raises.
            _ if !self.socket.is_authenticated() => {}
            ProtocolError::TooLarge(text) => {
                kvstore_service::log_setting_once("--max-body-bytes", text)
            }
            ProtocolError::TooManyArguments(text) => {
                kvstore_service::log_limit_once("arguments", text)
            }
            _ => {}
        }
    }
}
