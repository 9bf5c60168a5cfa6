//! Parses the counts that the commands for collections take, with Redis's error messages.

use crate::{error::CommandError, handler::arguments::parse_integer, protocol::numbers::integer};

/// Parses a number that must be at least `minimum`, and fails with `message` otherwise.
pub(crate) fn parse_at_least(
    argument: &[u8],
    minimum: u64,
    message: &'static str,
) -> Result<u64, CommandError> {
    let number = integer(argument).and_then(|number| u64::try_from(number).ok());
    number.filter(|number| *number >= minimum).ok_or(CommandError::text(message))
}

pub(crate) fn parse_count(argument: &[u8]) -> Result<u64, CommandError> {
    parse_at_least(argument, 0, "ERR value is out of range, must be positive")
}

/// Parses a number whose sign selects a behavior. Rejects `i64::MIN`, because its absolute value
/// does not fit in an `i64`.
pub(crate) fn parse_signed(argument: &[u8]) -> Result<i64, CommandError> {
    match parse_integer(argument)? {
        i64::MIN => Err(CommandError::text(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        )),
        number => Ok(number),
    }
}
