//! Splits the received bytes into requests, up to the limits of one iteration of the connection's
//! main loop.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::{
    connection::{request::RespRequest, state::RespConnection},
    limits::{
        ANONYMOUS_ARGUMENTS_MAX, ANONYMOUS_COMMAND_BYTES_MAX, ARGUMENTS_MAX, ITERATION_BYTES_MAX,
        ITERATION_COMMANDS_MAX,
    },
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
pub(super) struct ParsedCommands {
    /// The arguments of all commands, including their names.
    pub(super) argument_ranges: ArgumentRanges,
    /// The end of each command in `argument_ranges`.
    pub(super) ends: SmallVec<[usize; 4]>,
    pub(super) parsed_bytes: usize,
    /// The error in the input that follows these commands.
    pub(super) protocol_error: Option<ProtocolError>,
}

impl RespConnection<'_> {
    /// Raises the socket's limits if the connection has authenticated, and returns the parser's.
    #[inline]
    pub(super) fn update_input_limits(&mut self) -> InputLimits {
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
    pub(super) fn take_input(&mut self, length: usize) -> Bytes {
        // If no command is complete yet, leave the input buffer as it is. It is still growing, and
        // splitting it would force a copy.
        if length == 0 {
            return Bytes::new();
        }

        self.socket.input.split_to(length).freeze()
    }
}

/// Parses commands until one is incomplete or invalid, or the iteration has reached its limits.
#[inline]
pub(super) fn parse_commands(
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
pub(super) fn split_into_requests<'a>(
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
