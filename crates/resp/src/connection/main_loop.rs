//! The main loop of a connection, which waits for input and processes it until the connection
//! closes. An idle connection holds no buffers, and a busy connection regularly yields to the
//! others.

use std::{future::poll_fn, io, task::Poll, time::Instant};

use kvstore_net::{ConnectionCloser, RequestTracker};

use crate::{
    connection::{iteration::InputProgress, state::RespConnection},
    protocol::parse::RespParser,
};

impl RespConnection<'_> {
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
                let progress = match Box::into_pin(iteration).await {
                    // The client still gets the replies to its earlier commands.
                    Err(error) if self.is_deliberate_close(&error) => break,
                    result => result?,
                };
                self.track_incomplete_command(progress);
            }

            self.stop_tracking();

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
    fn track_incomplete_command(&mut self, progress: InputProgress) {
        if progress == InputProgress::Executed || self.socket.input.is_empty() {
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
}
