//! The main loop of a connection. Each iteration waits for input, parses the commands that have
//! arrived, executes them, and sends the replies and messages. An idle connection holds no buffers,
//! and a busy connection regularly yields to the others.
//!
//! A client's pipeline can span many iterations. Each iteration therefore tells `Closing` what has
//! arrived and what has got its reply, so that a stopping node does not close the connection in the
//! middle of a pipeline.

use std::{
    future::{pending, poll_fn},
    io,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Instant,
};

use bytes::Bytes;
use kvstore_net::{ClientStream, ConnectionCloser, DropReason, RequestTracker};
use kvstore_service::{RejectionReason, long_work};
use smallvec::SmallVec;

use super::{
    client::ConnectedClient,
    closing::{Closing, report_unavailable},
    input::{InputLimits, ParsedCommands, report_protocol_error},
    monitor::{Monitor, report_missed_line},
    multi::MultiState,
    request::RespRequest,
    socket::RespSocket,
    subscriber::Subscriber,
    tracking::{CacheTracking, send_invalidations},
};
use crate::{
    error::CommandError,
    limits::{COMMAND_TIMEOUT, ITERATION_BYTES_MAX, ITERATION_COMMANDS_MAX},
    node::state::RespNode,
    protocol::{
        parse::{ProtocolError, RespParser},
        reply::Reply,
    },
};

pub(super) struct RespConnection<'a> {
    pub(super) node: &'a Arc<RespNode>,
    pub(super) socket: RespSocket,
    pub(super) client: ConnectedClient<'a>,
    pub(super) multi: MultiState,
    pub(super) subscriber: Subscriber,
    pub(super) monitor: Monitor,
    pub(super) tracking: CacheTracking,
    pub(super) closing: Closing,
    /// The time since which the connection has been waiting for the rest of a command.
    incomplete_since: Option<Instant>,
}

#[derive(PartialEq, Eq)]
enum InputProgress {
    Executed,
    NoCompleteCommand,
}

/// The event that ends [`RespConnection::wait`].
enum Wakeup {
    Input,
    Message,
    /// A line for a monitor, or `None` if the monitor has missed a line.
    MonitorLine(Option<Bytes>),
}

impl<'a> RespConnection<'a> {
    pub(super) fn new(
        node: &'a Arc<RespNode>,
        stream: ClientStream,
        tracker: &RequestTracker,
    ) -> Self {
        let id = node.stats.connections.fetch_add(1, Ordering::Relaxed) + node.first_client_id;
        Self {
            node,
            client: ConnectedClient::new(node, id, stream.peer_addr().ok()),
            socket: RespSocket::new(stream, Arc::clone(&tracker.state), &node.anonymous_budget),
            multi: MultiState::default(),
            subscriber: Subscriber::default(),
            monitor: Monitor::default(),
            tracking: CacheTracking::default(),
            closing: Closing::default(),
            incomplete_since: None,
        }
    }

    /// Runs the connection's main loop. Returns `Ok` if the server closes the connection and the
    /// client has yet to read the last reply.
    #[expect(
        clippy::manual_async_fn,
        reason = "an `async fn` would store its arguments twice for as long as the connection is \
            idle"
    )]
    pub(super) fn serve(
        &mut self,
        tracker: &RequestTracker,
        closer: &ConnectionCloser,
    ) -> impl Future<Output = io::Result<()>> + Send {
        async move {
            let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
            self.client.activity.set_task(task);
            if self.node.presence.is_pending(self.node) {
                Box::pin(self.node.presence.wait_until_announced()).await;
            }
            let mut parser = RespParser::default();

            while !self.closing.is_decided()
                && !self.closing.must_close(self.node, &self.client, closer)
            {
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
                let progress = match Box::into_pin(iteration).await {
                    // The client still gets the replies to its earlier commands.
                    Err(error) if self.is_deliberate_close(&error) => break,
                    result => result?,
                };
                self.track_incomplete_command(progress);
            }

            self.tracking.stop(&self.client);
            if self.closing.is_rejecting() {
                report_unavailable(self.node, &self.socket);
            }
            Box::pin(self.socket.finish()).await
        }
    }

    /// Returns whether only a new command can give the connection something to do.
    fn is_idle(&self) -> bool {
        !self.socket.has_input() && !self.subscriber.is_active() && !self.monitor.is_active()
    }

    /// Returns whether the input is empty or holds only part of a command.
    fn has_no_command_to_run(&self) -> bool {
        !self.socket.has_input() || self.incomplete_since.is_some()
    }

    /// Returns whether the server has chosen to close the connection instead of sending an error.
    fn is_deliberate_close(&self, error: &io::Error) -> bool {
        self.closing.is_decided() && error.kind() == io::ErrorKind::ConnectionAborted
    }

    /// Starts or stops the time limit for receiving the rest of a command.
    #[inline]
    fn track_incomplete_command(&mut self, progress: InputProgress) {
        if progress == InputProgress::Executed || !self.socket.has_input() {
            self.incomplete_since = None;
        } else {
            self.incomplete_since.get_or_insert_with(Instant::now);
        }
    }

    /// Returns whether the connection may be closed to free a slot for another one.
    fn may_be_evicted(&self) -> bool {
        self.multi.is_empty() && !self.client.no_evict
    }

    /// Receives more input, or marks the connection for closing. A node that releases its clients
    /// wakes them regularly, so this needs no timer.
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        closer: &ConnectionCloser,
    ) -> Poll<io::Result<()>> {
        self.socket.send_backlog(cx)?;

        // The code that fills the outbox wakes the connection's task directly.
        if self.client.activity.outbox.has_messages() {
            let _ = self.socket.poll_receive(cx);
            return Poll::Ready(Ok(()));
        }

        if !self.closing.must_close(self.node, &self.client, closer) {
            let received = self.socket.poll_receive(cx);
            let is_due_to_close = received.is_pending() && self.closing.has_last_pipeline_ended();
            if !is_due_to_close {
                return received;
            }
        }

        self.closing.decide();
        Poll::Ready(Ok(()))
    }

    /// Waits for the rest of a command. A subscriber or a monitor also waits for its next message
    /// or line.
    async fn wait(
        &mut self,
        tracker: &RequestTracker,
        closer: &ConnectionCloser,
    ) -> io::Result<()> {
        let message = self.subscriber.next_wakeup();
        let incomplete_since = self.incomplete_since;
        let timeout = async {
            let Some(since) = incomplete_since else { return pending().await };
            tracker.state.mark_stalled();
            tokio::time::sleep_until((since + COMMAND_TIMEOUT).into()).await;
            tracker.state.report_drop(DropReason::ReceiveTimeout);
        };

        // The monitor is moved out during the wait, because receiving input borrows all of `self`.
        let mut monitor = std::mem::take(&mut self.monitor);
        let result = tokio::select! {
            received = poll_fn(|cx| self.poll_receive(cx, closer)) => {
                received.map(|()| Wakeup::Input)
            }
            message = message => message.map(|()| Wakeup::Message),
            line = monitor.next_line() => line.map(Wakeup::MonitorLine),
            () = timeout => Err(io::ErrorKind::TimedOut.into()),
        };
        self.monitor = monitor;
        tracker.state.clear_stalled();

        let reply = match result {
            Ok(Wakeup::Input | Wakeup::Message) => return Ok(()),
            Ok(Wakeup::MonitorLine(Some(line))) => Reply::Status(line),
            Ok(Wakeup::MonitorLine(None)) => {
                self.closing.decide();
                report_missed_line(&self.socket)
            }
            Err(error) => return self.end_after_failed_wait(error).await,
        };
        self.socket.send(reply, self.client.version).await
    }

    async fn end_after_failed_wait(&mut self, error: io::Error) -> io::Result<()> {
        match error.kind() {
            io::ErrorKind::OutOfMemory => {
                self.socket.report_drop(DropReason::MemoryFull);
                self.close_with_error(RejectionReason::MemoryFull.into()).await
            }
            // A client that has only stopped sending still gets its replies.
            io::ErrorKind::UnexpectedEof if self.subscriber.has_barriers() => {
                self.closing.decide();
                self.wait_for_barriers().await
            }
            io::ErrorKind::PermissionDenied => {
                self.socket.report_drop(DropReason::TokenRevoked);
                Err(error)
            }
            _ => Err(error),
        }
    }

    /// Runs one iteration of the main loop, which executes the fully received commands up to the
    /// per-iteration limits.
    async fn process_input(&mut self, parser: &mut RespParser) -> io::Result<InputProgress> {
        let limits = InputLimits::update(self.node, &self.client, &mut self.socket);
        if self.socket.has_input() {
            self.closing.record_input();
        }
        let has_excess_input = self.socket.input().len() >= ITERATION_BYTES_MAX;

        let mut parsed = ParsedCommands::default();
        parsed.parse(parser, self.socket.input(), limits);
        let protocol_error = parsed.protocol_error.take();
        let has_commands = parsed.parsed_bytes > 0;

        let bytes = self.socket.take_input(parsed.parsed_bytes);
        let mut requests = SmallVec::new();
        parsed.add_requests(&bytes, &mut requests);

        if has_commands {
            let is_single_command = requests.len() == 1 && !self.socket.has_input();
            self.closing.pipeline().start(is_single_command);
        }
        if is_long_work(parsed.argument_ranges.len(), parsed.parsed_bytes) {
            // `|| true` marks every step of the pipeline as long work.
            Box::pin(long_work::run(|| true, self.execute_pipeline(&requests))).await?;
        } else {
            self.execute_pipeline(&requests).await?;
        }

        // If the input exceeds one iteration, this node and not the client delays the pipeline. A
        // connection that is due to close then gets more time.
        if has_excess_input || requests.len() == ITERATION_COMMANDS_MAX {
            self.closing.extend_time_limit();
        }

        // While the socket has the mailbox, a slow subscriber is normally limited by the size of
        // that mailbox instead of the send timeout.
        self.socket.set_subscriber(self.subscriber.mailbox());
        self.send_pushes(&requests).await?;
        if let Some(error) = protocol_error {
            Box::pin(self.close_after_protocol_error(error)).await?;
        }

        let queued_commands = self.multi.queued_calls().map(<[_]>::len);
        self.client.activity.set_modes(self.monitor.is_active(), queued_commands);

        // The input buffer can be reused only if nothing refers to it.
        drop(requests);
        drop(bytes);
        self.end_iteration(has_commands).await?;
        self.socket.set_subscriber(None);
        Ok(if has_commands { InputProgress::Executed } else { InputProgress::NoCompleteCommand })
    }

    /// Sends a subscriber's messages and delayed replies, a monitor's lines, and invalidations.
    async fn send_pushes(&mut self, executed: &[RespRequest<'_>]) -> io::Result<()> {
        let Self { node, socket, subscriber, .. } = self;
        let version = self.client.version;

        let mut has_unsubscribed = false;
        if subscriber.is_active() {
            has_unsubscribed =
                Box::pin(subscriber.pass_open_barriers(node, socket, version)).await?;
        }

        // The other cluster nodes must learn of changed subscriptions before the client does.
        let is_cluster = node.channels.cluster.is_some();
        if is_cluster
            && (has_unsubscribed || executed.iter().any(RespRequest::changes_subscriptions))
        {
            Box::pin(subscriber.wait_for_other_nodes(node, socket)).await;
        }

        if subscriber.is_active() {
            Box::pin(subscriber.deliver(socket, version)).await?;
        }
        if self.monitor.is_active() {
            Box::pin(self.monitor.send_queued_lines(socket, version)).await?;
        }
        if self.client.activity.outbox.has_messages() {
            Box::pin(self.send_invalidations()).await?;
        }
        Ok(())
    }

    pub(super) async fn send_invalidations(&mut self) -> io::Result<()> {
        send_invalidations(&mut self.client, &self.subscriber, &mut self.socket).await
    }

    pub(super) async fn wait_for_barriers(&mut self) -> io::Result<()> {
        self.subscriber.wait_for_barriers(self.node, &mut self.socket, self.client.version).await
    }

    /// Sends the remaining replies, and notes whether the client was waiting for them.
    async fn end_iteration(&mut self, had_commands: bool) -> io::Result<()> {
        if self.closing.may_be_last_reply(self.node, &self.socket) {
            // Subscribers stay until the drain, because Celery reacts to their loss by dropping its
            // other connections, including a reply that carries a job.
            let has_state = !self.multi.is_empty() || self.subscriber.is_active();
            Box::pin(self.closing.close_with_last_reply(self.node, &mut self.socket, has_state))
                .await;
        } else if had_commands
            && self.closing.pipeline().may_have_written()
            && !self.socket.has_input()
        {
            // Input that arrives before the replies are sent shows that the client is still sending
            // a pipeline. An error can be ignored here, because it recurs at the next read.
            let _ = poll_fn(|cx| Poll::Ready(self.socket.poll_receive(cx))).await;
        }

        self.socket.end_iteration().await?;
        if had_commands {
            let has_more_input = self.socket.has_input();
            self.closing.pipeline().finish(has_more_input);
        }
        Ok(())
    }

    async fn close_after_protocol_error(&mut self, error: ProtocolError) -> io::Result<()> {
        report_protocol_error(&self.socket, &error);
        if self.closing.is_decided() {
            return Ok(());
        }

        match error {
            ProtocolError::Malformed(text)
            | ProtocolError::TooManyArguments(text)
            | ProtocolError::TooLarge(text) => self.close_with_error(text.into()).await,
            ProtocolError::Http => {
                self.closing.decide();
                Ok(())
            }
        }
    }

    /// Sends the reply for an error that makes the remaining input unusable, discards that input
    /// and marks the connection for closing.
    async fn close_with_error(&mut self, error: CommandError) -> io::Result<()> {
        self.closing.decide();
        self.socket.discard_input();
        self.wait_for_barriers().await?;
        self.socket.send(error.into_reply(), self.client.version).await
    }
}

impl Drop for RespConnection<'_> {
    fn drop(&mut self) {
        self.subscriber.unsubscribe_all(self.node, &self.client);
        self.tracking.stop(&self.client);
        self.client.unregister();
    }
}

/// Returns whether the commands are so large that they would delay the other connections of an
/// async worker.
const fn is_long_work(arguments: usize, bytes: usize) -> bool {
    arguments >= 2 * long_work::ITEMS_MIN && bytes > ITERATION_BYTES_MAX
}
