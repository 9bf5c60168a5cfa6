//! Parses and formats the IDs of stream entries, and parses the bounds of ranges of IDs.

use kvstore_structures::{format_stream_id, parse_stream_id};

use crate::{error::CommandError, protocol::reply::Reply};

const INVALID_ID: CommandError =
    CommandError::text("ERR Invalid stream ID specified as stream command argument");

pub(super) fn parse_id(argument: &[u8]) -> Result<u128, CommandError> {
    parse_stream_id(argument, 0).ok_or(INVALID_ID)
}

/// Parses the start of a range, and returns the first ID that the range includes.
pub(super) fn parse_start_bound(argument: &[u8]) -> Result<u128, CommandError> {
    match argument {
        b"-" => Ok(0),
        b"+" => Ok(u128::MAX),
        [b'(', id @ ..] => parse_id(id)?
            .checked_add(1)
            .ok_or(CommandError::text("ERR invalid start ID for the interval")),
        id => parse_id(id),
    }
}

/// Parses the end of a range, and returns the last ID that the range includes.
pub(super) fn parse_end_bound(argument: &[u8]) -> Result<u128, CommandError> {
    match argument {
        b"-" => Ok(0),
        b"+" => Ok(u128::MAX),
        [b'(', id @ ..] => parse_end_id(id)?
            .checked_sub(1)
            .ok_or(CommandError::text("ERR invalid end ID for the interval")),
        id => parse_end_id(id),
    }
}

/// Like `parse_id`, but an omitted sequence number is the highest one.
fn parse_end_id(argument: &[u8]) -> Result<u128, CommandError> {
    parse_stream_id(argument, u64::MAX).ok_or(INVALID_ID)
}

pub(super) fn id_reply(id: u128) -> Reply {
    Reply::bulk(format_stream_id(id))
}
