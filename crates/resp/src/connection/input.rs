//! Splits the received bytes into requests, up to the limits of one iteration of the connection's
//! main loop.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvstore_net::DropReason;
use smallvec::SmallVec;

use super::{client::ConnectedClient, request::RespRequest, socket::RespSocket};
use crate::{
    limits::{
        ANONYMOUS_ARGUMENTS_MAX, ANONYMOUS_COMMAND_BYTES_MAX, ARGUMENTS_MAX, ITERATION_BYTES_MAX,
        ITERATION_COMMANDS_MAX,
    },
    node::{metrics::INPUT_LIMIT_DISCONNECTS, state::RespNode},
    protocol::parse::{ArgumentRanges, CommandLimits, ProtocolError, RespParser},
};

/// The size that is assumed for a command when the parser's output is allocated.
const TYPICAL_COMMAND_BYTES: usize = 32;

/// The number of arguments that is assumed for a command, including its name.
const TYPICAL_ARGUMENTS: usize = 3;

/// The limits on the input of one iteration.
pub(super) struct InputLimits {
    per_command: CommandLimits,
    commands: usize,
}

/// The complete commands at the start of the input.
#[derive(Default)]
pub(super) struct ParsedCommands {
    /// The arguments of all commands, including their names.
    pub(super) argument_ranges: ArgumentRanges,
    /// The end of each command in `argument_ranges`.
    ends: SmallVec<usize, 4>,
    pub(super) parsed_bytes: usize,
    /// The error in the input that follows these commands.
    pub(super) protocol_error: Option<ProtocolError>,
}

impl InputLimits {
    /// Raises the socket's limits if the connection has authenticated, and returns the parser's.
    #[inline]
    pub(super) fn update(
        node: &RespNode,
        client: &ConnectedClient<'_>,
        socket: &mut RespSocket,
    ) -> Self {
        if !client.has_token() {
            // An unauthenticated connection runs one command per iteration, because that command
            // may be the `AUTH` that allows the next one to be large.
            let per_command = CommandLimits {
                arguments: ANONYMOUS_ARGUMENTS_MAX,
                bytes: ANONYMOUS_COMMAND_BYTES_MAX,
            };
            return Self { per_command, commands: 1 };
        }

        let body_bytes = node.service.limits().body_bytes_max;
        socket.set_authenticated(node.service.budget(), &node.reply_budget, body_bytes);

        let per_command = CommandLimits { arguments: ARGUMENTS_MAX, bytes: body_bytes };
        Self { per_command, commands: ITERATION_COMMANDS_MAX }
    }
}

// These methods fill their buffers in place, because returning them would copy them for every
// command.
impl ParsedCommands {
    /// Parses commands until one is incomplete or invalid, or the iteration has reached its limits.
    #[inline]
    pub(super) fn parse(&mut self, parser: &mut RespParser, input: &mut [u8], limits: InputLimits) {
        let estimate = (input.len() / TYPICAL_COMMAND_BYTES).min(limits.commands) + 1;
        self.argument_ranges.reserve_exact(estimate * TYPICAL_ARGUMENTS);
        self.ends.reserve_exact(estimate);

        let bytes_max = input.len().min(ITERATION_BYTES_MAX);
        while self.ends.len() < limits.commands && self.parsed_bytes < bytes_max {
            let start = self.parsed_bytes;
            match parser.next(input, start, limits.per_command, &mut self.argument_ranges) {
                Ok(Some(end)) => self.parsed_bytes = end,
                Ok(None) => break,
                Err(error) => {
                    self.protocol_error = Some(error);
                    break;
                }
            }
            self.ends.push(self.argument_ranges.len());
        }
    }

    /// Adds a request for each command that is not empty. Empty commands get no reply.
    #[inline]
    pub(super) fn add_requests<'a>(
        &'a self,
        bytes: &'a Bytes,
        requests: &mut SmallVec<RespRequest<'a>, 4>,
    ) {
        requests.reserve_exact(self.ends.len());

        let mut start = 0;
        for &end in &self.ends {
            let ranges = self.argument_ranges.get(start..end).unwrap_or_default();
            if !ranges.is_empty() {
                requests.push(RespRequest::new(bytes, ranges));
            }
            start = end;
        }
    }
}

/// Reports that a connection is closed because its remaining input is unusable.
pub(super) fn report_protocol_error(socket: &RespSocket, error: &ProtocolError) {
    socket.report_drop(DropReason::ProtocolError);
    if matches!(error, ProtocolError::TooLarge(_)) {
        INPUT_LIMIT_DISCONNECTS.fetch_add(1, Ordering::Relaxed);
    }

    // A client that has not authenticated has lower limits, which no setting raises.
    if !socket.is_authenticated() {
        return;
    }
    match error {
        ProtocolError::TooLarge(text) => {
            kvstore_service::log_setting_once("--max-body-bytes", text)
        }
        ProtocolError::TooManyArguments(text) => kvstore_service::log_limit_once("arguments", text),
        ProtocolError::Malformed(_) | ProtocolError::Http => {}
    }
}
