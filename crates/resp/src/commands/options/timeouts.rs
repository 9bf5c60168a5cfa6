//! Parses the timeouts of blocking commands.

use std::time::Duration;

use bytes::Bytes;
use kvstore_types::CollectionKind;

use crate::{error::CommandError, handler::properties::BlockingWait, protocol::numbers::integer};

/// Describes what a blocking command waits for. Returns `None` if its timeout is invalid.
pub(crate) fn wait(kind: CollectionKind, timeout: Option<&Bytes>) -> Option<BlockingWait> {
    Some((kind, parse_timeout(timeout?).ok()?))
}

/// Parses a timeout in seconds. Returns `None` for 0, which means no timeout.
pub(crate) fn parse_timeout(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let seconds = kvstore_structures::parse_score(argument)
        .ok_or(CommandError::text("ERR timeout is not a float or out of range"))?;
    timeout_from_millis((seconds * 1_000.0).ceil() as i64)
}

/// Parses a timeout in milliseconds.
pub(crate) fn parse_millis(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let invalid = CommandError::text("ERR timeout is not an integer or out of range");
    timeout_from_millis(integer(argument).ok_or(invalid)?)
}

fn timeout_from_millis(millis: i64) -> Result<Option<Duration>, CommandError> {
    // Redis rejects a timeout whose end overflows its clock. 2^41 stands in for the current Unix
    // time in milliseconds.
    const MILLIS_MAX: i64 = i64::MAX - (1 << 41);
    match millis {
        ..0 => Err(CommandError::text("ERR timeout is negative")),
        0 => Ok(None),
        1..=MILLIS_MAX => Ok(Some(Duration::from_millis(millis.unsigned_abs()))),
        _ => Err(CommandError::text("ERR timeout is out of range")),
    }
}
