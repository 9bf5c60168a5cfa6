//! One iteration of a connection's main loop: parsing the commands that have arrived, executing
//! them, and sending the replies and messages.
//!
//! A client's pipeline can span many iterations. `self.pipeline` estimates where the pipeline ends,
//! because a client that loses its connection earlier would resend writes that were applied. The
//! estimate delays the *release*, in which a node that stops or cannot serve closes the connection.
//!
//! A *barrier* holds a subscriber's replies back until earlier messages have been sent. A
//! subscriber's *mailbox* is the queue of published messages that wait to be sent to it.

use std::{future::poll_fn, io, ops::Range, sync::atomic::Ordering, task::Poll};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::long_work;
use smallvec::SmallVec;

use crate::{
    connection::state::{RespConnection, RespRequest},
    error::CommandError,
    limits::{
        ANONYMOUS_ARGUMENTS_MAX, ANONYMOUS_COMMAND_BYTES_MAX, ARGUMENTS_MAX, ITERATION_BYTES_MAX,
        ITERATION_COMMANDS_MAX,
    },
    node::metrics::INPUT_LIMIT_DISCONNECTS,
    protocol::parse::{ArgumentRanges, CommandLimits, ProtocolError, RespParser},
};

/// The size that is assumed for a command when the parser's output is allocated.
const TYPICAL_COMMAND_BYTES: usize = 32;
/// The number of arguments that is assumed for a command, including its name.
const TYPICAL_ARGUMENTS: usize = 3;

/// The limits on the input of one iteration.
struct InputLimits {
    per_command: CommandLimits,
    commands: usize,
}

/// The complete commands at the start of the input.
struct ParsedCommands {
    /// The arguments of all commands, including their names.
    argument_ranges: ArgumentRanges,
    /// The end of each command in `argument_ranges`.
    ends: SmallVec<[usize; 4]>,
    parsed_bytes: usize,
    /// The error in the input that follows these commands.
    protocol_error: Option<ProtocolError>,
}

impl RespConnection<'_> {
    /// Runs one iteration of the main loop, which executes the fully received commands up to the
    /// per-iteration limits. Returns `false` if there was no complete command.
    pub(super) async fn process_input(&mut self, parser: &mut RespParser) -> io::Result<bool> {
        let limits = self.update_input_limits();
        if !self.socket.input.is_empty() {
            // Input after a pause normally starts a new pipeline. Once the release has begun
            // (`since` is set), all further input counts as part of the last pipeline.
            let may_start_new_pipeline = self.release.since.is_none();
            self.pipeline.receive(may_start_new_pipeline);
        }
        let has_backlog = self.socket.input.len() >= ITERATION_BYTES_MAX;

        let ParsedCommands { argument_ranges, ends, parsed_bytes, protocol_error } =
            parse_commands(parser, &mut self.socket.input, limits);
        let has_commands = parsed_bytes > 0;
        let bytes = self.take_input(parsed_bytes);
        let requests = split_into_requests(&bytes, &argument_ranges, ends);

        if has_commands {
            let is_single_command = requests.len() == 1 && self.socket.input.is_empty();
            self.pipeline.start(is_single_command);
        }
        if is_long_work(argument_ranges.len(), parsed_bytes) {
            Box::pin(long_work::run(|| true, self.execute_pipeline(&requests))).await?;
        } else {
            self.execute_pipeline(&requests).await?;
        }
        // A release waits only a limited time for a pipeline. If the input exceeds one iteration,
        // the delay is caused by this node and not by the client, so that time limit restarts.
        let is_behind_input = has_backlog || requests.len() == ITERATION_COMMANDS_MAX;
        if is_behind_input {
            self.extend_release();
        }

        // While the socket has the mailbox, a slow subscriber is normally limited by the size of
        // that mailbox instead of the send timeout.
        self.socket.set_subscriber(self.mailbox());
        let has_unsubscribed = if self.subscriptions.is_some() {
            Box::pin(self.pass_open_barriers()).await?
        } else {
            false
        };
        if self.must_announce_subscriptions(&requests, has_unsubscribed) {
            Box::pin(self.wait_for_other_nodes()).await;
        }

        if self.subscriptions.is_some() {
            Box::pin(self.deliver()).await?;
        }
        if self.monitor.is_some() {
            Box::pin(self.send_monitor_lines()).await?;
        }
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
        Ok(has_commands)
    }

    /// Returns whether other cluster nodes must learn of changes to this connection's
    /// subscriptions.
    #[inline]
    fn must_announce_subscriptions(
        &self,
        requests: &[RespRequest<'_>],
        has_unsubscribed: bool,
    ) -> bool {
        if self.node.channels.cluster.is_none() {
            return false;
        }
        has_unsubscribed || requests.iter().any(RespRequest::changes_subscriptions)
    }

    /// Sends the reply for an error that makes the remaining input unusable, discards that input
    /// and marks the connection for closing.
    pub(super) async fn close_with_error(&mut self, error: CommandError) -> io::Result<()> {
        self.is_closing = true;
        self.socket.input.clear();
        self.wait_for_barriers().await?;
        self.socket.send(error.into_reply(), self.client.version).await
    }

    /// Raises the socket's limits if the connection has authenticated, and returns the parser's.
    #[inline]
    fn update_input_limits(&mut self) -> InputLimits {
        if !self.has_token() {
            // An unauthenticated connection runs one command per iteration, because that command
            // may be the `AUTH` that allows the next one to be large.
            let per_command = CommandLimits {
                arguments: ANONYMOUS_ARGUMENTS_MAX,
                bytes: ANONYMOUS_COMMAND_BYTES_MAX,
            };
            return InputLimits { per_command, commands: 1 };
        }

        let node = self.node;
        let body_bytes = node.service.limits().body_bytes_max;
        self.socket.set_authenticated(node.service.budget(), &node.reply_budget, body_bytes);

        let per_command = CommandLimits { arguments: ARGUMENTS_MAX, bytes: body_bytes };
        InputLimits { per_command, commands: ITERATION_COMMANDS_MAX }
    }

    /// Removes the first `length` bytes from the input and returns them.
    #[inline]
    fn take_input(&mut self, length: usize) -> Bytes {
        // If no command is complete yet, leave the input buffer as it is. It is still growing, and
        // splitting it would force a copy.
        if length == 0 {
            return Bytes::new();
        }

        self.socket.input.split_to(length).freeze()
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

    async fn close_after_protocol_error(&mut self, error: ProtocolError) -> io::Result<()> {
        self.report_protocol_error(&error);
        if self.is_closing {
            return Ok(());
        }

        match error {
            ProtocolError::Malformed(text)
            | ProtocolError::TooManyArguments(text)
            | ProtocolError::TooLarge(text) => self.close_with_error(text.into()).await,
            ProtocolError::Http => {
                self.is_closing = true;
                Ok(())
            }
        }
    }

    fn report_protocol_error(&self, error: &ProtocolError) {
        self.socket.report_drop(DropReason::ProtocolError);
        if matches!(error, ProtocolError::TooLarge(_)) {
            INPUT_LIMIT_DISCONNECTS.fetch_add(1, Ordering::Relaxed);
        }

        // A client that has not authenticated has lower limits, which no setting raises.
        if !self.socket.is_authenticated() {
            return;
        }
        match error {
            ProtocolError::TooLarge(text) => {
                kvstore_service::log_setting_once("--max-body-bytes", text)
            }
            ProtocolError::TooManyArguments(text) => {
                kvstore_service::log_limit_once("arguments", text)
            }
            ProtocolError::Malformed(_) | ProtocolError::Http => {}
        }
    }
}

/// Parses commands until one is incomplete or invalid, or the iteration has reached its limits.
#[inline]
fn parse_commands(
    parser: &mut RespParser,
    input: &mut [u8],
    limits: InputLimits,
) -> ParsedCommands {
    let estimate = (input.len() / TYPICAL_COMMAND_BYTES).min(limits.commands) + 1;
    let mut argument_ranges = SmallVec::with_capacity(estimate * TYPICAL_ARGUMENTS);
    let mut ends = SmallVec::with_capacity(estimate);
    let mut parsed_bytes = 0;
    let mut protocol_error = None;

    let bytes_max = input.len().min(ITERATION_BYTES_MAX);
    while ends.len() < limits.commands && parsed_bytes < bytes_max {
        match parser.next(input, parsed_bytes, limits.per_command, &mut argument_ranges) {
            Ok(Some(end)) => parsed_bytes = end,
            Ok(None) => break,
            Err(error) => {
                protocol_error = Some(error);
                break;
            }
        }
        ends.push(argument_ranges.len());
    }

    ParsedCommands { argument_ranges, ends, parsed_bytes, protocol_error }
}

/// Returns a request for each command that is not empty. Empty commands get no reply.
#[inline]
fn split_into_requests<'a>(
    bytes: &'a Bytes,
    mut argument_ranges: &'a [Range<usize>],
    ends: SmallVec<[usize; 4]>,
) -> SmallVec<[RespRequest<'a>; 4]> {
    let mut requests = SmallVec::with_capacity(ends.len());
    let mut start = 0;
    for end in ends {
        let ranges = argument_ranges.split_off(..end - start).unwrap_or_default();
        if !ranges.is_empty() {
            requests.push(RespRequest::new(bytes, ranges));
        }
        start = end;
    }
    requests
}

/// Returns whether the commands are so large that they would delay the other connections of an
/// async worker.
const fn is_long_work(arguments: usize, bytes: usize) -> bool {
    arguments >= 2 * long_work::ITEMS_MIN && bytes > ITERATION_BYTES_MAX
}
