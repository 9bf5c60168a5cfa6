//! Helpers for parsing the arguments of a command.

use bytes::Bytes;

use crate::{
    error::{CommandError, NOT_INTEGER},
    protocol::numbers::integer,
};

/// No option or subcommand has a name of this length.
const KEYWORD_BYTES_MAX: usize = 32;

/// Returns whether `arity` allows this number of arguments, including the command name.
pub(crate) const fn arity_allows(arity: i8, argument_count: usize) -> bool {
    let minimum = arity.unsigned_abs() as usize;
    argument_count == minimum || (arity < 0 && argument_count > minimum)
}

/// Returns an option or subcommand name in lowercase. The result is truncated to a length that no
/// valid name reaches.
pub(crate) fn keyword(argument: &[u8]) -> String {
    argument
        .iter()
        .take(KEYWORD_BYTES_MAX)
        .map(|byte| char::from(byte.to_ascii_lowercase()))
        .collect()
}

pub(crate) fn parse_integer(argument: &[u8]) -> Result<i64, CommandError> {
    integer(argument).ok_or(NOT_INTEGER)
}

/// Splits off the first `N` arguments, whose presence the arity guarantees.
pub(crate) fn split<const N: usize>(
    arguments: &[Bytes],
) -> Result<(&[Bytes; N], &[Bytes]), CommandError> {
    arguments.split_first_chunk().ok_or(crate::error::SYNTAX)
}

/// Groups arguments into pairs. An odd number of them is an arity error of `command`.
pub(crate) fn pairs<'a>(
    command: &str,
    arguments: &'a [Bytes],
) -> Result<&'a [[Bytes; 2]], CommandError> {
    let (pairs, []) = arguments.as_chunks() else { return Err(CommandError::arity(command)) };
    Ok(pairs)
}
