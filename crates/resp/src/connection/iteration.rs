//! One iteration of a connection's main loop: parsing the commands that have arrived, executing
//! them, and sending the replies and messages.
//!
//! A client's pipeline can span many iterations. Each iteration therefore tells the
//! `PipelineTracker` what has arrived and what has been answered, so that a stopping node does not
//! close the connection in the middle of a pipeline (see `release.rs`).

use std::{future::poll_fn, io, task::Poll};

use kvstore_service::long_work;
use smallvec::SmallVec;

use crate::{
    connection::{input::ParsedCommands, request::RespRequest, state::RespConnection},
    limits::{ITERATION_BYTES_MAX, ITERATION_COMMANDS_MAX},
    protocol::parse::RespParser,
};

#[derive(PartialEq, Eq)]
pub(super) enum InputProgress {
    Executed,
    NoCompleteCommand,
}

impl RespConnection<'_> {
    /// Runs one iteration of the main loop, which executes the fully received commands up to the
    /// per-iteration limits.
    pub(super) async fn process_input(
        &mut self,
        parser: &mut RespParser,
    ) -> io::Result<InputProgress> {
        let limits = self.update_input_limits();
        self.track_new_input();
        let has_excess_input = self.socket.input.len() >= ITERATION_BYTES_MAX;

        let mut parsed = ParsedCommands::default();
        parsed.parse(parser, &mut self.socket.input, limits);
        let protocol_error = parsed.protocol_error.take();
        let has_commands = parsed.parsed_bytes > 0;

        let bytes = self.take_input(parsed.parsed_bytes);
        let mut requests = SmallVec::new();
        parsed.add_requests(&bytes, &mut requests);

        if has_commands {
            let is_single_command = requests.len() == 1 && self.socket.input.is_empty();
            self.pipeline.start(is_single_command);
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
            self.extend_release();
        }

        // While the socket has the mailbox, a slow subscriber is normally limited by the size of
        // that mailbox instead of the send timeout.
        self.socket.set_subscriber(self.mailbox());
        self.send_pushes(&requests).await?;
        if let Some(error) = protocol_error {
            Box::pin(self.close_after_protocol_error(error)).await?;
        }

        let queued_commands = self.queue.as_ref().map(|queue| queue.calls.len());
        self.client.activity.set_modes(self.monitor.is_some(), queued_commands);

        // The input buffer can be reused only if nothing refers to it.
        drop(requests);
        drop(bytes);
        self.end_iteration(has_commands).await?;
        self.socket.set_subscriber(None);
        Ok(if has_commands { InputProgress::Executed } else { InputProgress::NoCompleteCommand })
    }

    #[inline]
    fn track_new_input(&mut self) {
        if !self.socket.input.is_empty() {
            // Once the connection is due to close, all further input counts as part of its last
            // pipeline.
            let may_start_new_pipeline = self.release.since.is_none();
            self.pipeline.receive(may_start_new_pipeline);
        }
    }

    /// Sends a subscriber's messages and delayed replies, a monitor's lines, and invalidations.
    /// A *barrier* delays replies until the messages that were published before them have been sent.
    async fn send_pushes(&mut self, executed: &[RespRequest<'_>]) -> io::Result<()> {
        let mut has_unsubscribed = false;
        if self.subscriptions.is_some() {
            has_unsubscribed = Box::pin(self.pass_open_barriers()).await?;
        }

        // The other cluster nodes must learn of changed subscriptions before the client does.
        let is_cluster = self.node.channels.cluster.is_some();
        if is_cluster
            && (has_unsubscribed || executed.iter().any(RespRequest::changes_subscriptions))
        {
            Box::pin(self.wait_for_other_nodes()).await;
        }

        if self.subscriptions.is_some() {
            Box::pin(self.deliver()).await?;
        }
        if self.monitor.is_some() {
            Box::pin(self.send_monitor_lines()).await?;
        }
        if self.client.activity.outbox.has_messages() {
            Box::pin(self.send_invalidations()).await?;
        }
        Ok(())
    }

    /// Sends the remaining replies, and notes whether the client was waiting for them.
    async fn end_iteration(&mut self, had_commands: bool) -> io::Result<()> {
        if self.may_be_last_reply() {
            Box::pin(self.close_with_last_reply()).await;
        } else if had_commands && self.pipeline.may_have_written() && self.socket.input.is_empty() {
            // Input that arrives before the replies are sent shows that the client is still sending
            // a pipeline. An error can be ignored here, because it recurs at the next read.
            let _ = poll_fn(|cx| Poll::Ready(self.socket.poll_receive(cx))).await;
        }

        self.socket.end_iteration().await?;
        if had_commands {
            let has_more_input = !self.socket.input.is_empty();
            self.pipeline.finish(has_more_input);
        }
        Ok(())
    }
}

/// Returns whether the commands are so large that they would delay the other connections of an
/// async worker.
const fn is_long_work(arguments: usize, bytes: usize) -> bool {
    arguments >= 2 * long_work::ITEMS_MIN && bytes > ITERATION_BYTES_MAX
}
