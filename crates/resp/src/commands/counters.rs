//! `INCR` and related commands. A new counter is stored as a JSON number, like the counters created
//! through the HTTP API.

use bytes::Bytes;
use kvstore_service::TransactionValue;
use kvstore_types::{Key, MediaType};

use super::values::read_string;
use crate::{
    data::hash::is_json,
    error::{CommandError, NOT_FINITE, NOT_FLOAT, OVERFLOW},
    handler::command::{CommandContext, CommandResult, parse_integer, split},
    protocol::{
        numbers::{Float, json_number},
        reply::Reply,
    },
};

/// Returns the amount that a command adds, or `None` if the command is not an integer increment.
pub(crate) fn increment_of(
    command: &str,
    arguments: &[Bytes],
) -> Option<Result<i64, CommandError>> {
    Some(match (command, arguments) {
        ("incr", _) => Ok(1),
        ("decr", _) => Ok(-1),
        ("incrby", [_, delta]) => parse_integer(delta),
        ("decrby", [_, delta]) => parse_integer(delta).and_then(|delta| {
            delta.checked_neg().ok_or(CommandError::text("ERR decrement would overflow"))
        }),
        _ => return None,
    })
}

fn counter(context: &mut CommandContext<'_>, key: &Key) -> Result<TransactionValue, CommandError> {
    let zero = || TransactionValue {
        bytes: Bytes::from_static(b"0"),
        media_type: Some(MediaType::json()),
        ttl: None,
    };
    Ok(read_string(context, key)?.unwrap_or_else(zero))
}

fn digits(content: &TransactionValue) -> &[u8] {
    if is_json(content) { content.bytes.trim_ascii() } else { &content.bytes }
}

pub(super) fn increment(
    context: &mut CommandContext<'_>,
    command: &str,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let delta = increment_of(command, arguments).ok_or_else(|| CommandError::arity(command))??;
    let key = context.key(name)?;
    let current = counter(context, &key)?;
    let sum = parse_integer(digits(&current))?.checked_add(delta).ok_or(OVERFLOW)?;
    context.view.put(&key, TransactionValue { bytes: sum.to_string().into(), ..current })?;
    Ok(Reply::Integer(sum))
}

pub(super) fn incrbyfloat(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, delta], _) = split(arguments)?;
    let key = context.key(name)?;
    let current = counter(context, &key)?;
    let (number, delta) =
        Float::parse(digits(&current)).zip(Float::parse(delta)).ok_or(NOT_FLOAT)?;
    let sum = number.plus(delta).ok_or(NOT_FINITE)?;
    let stored = if is_json(&current) { json_number(&sum) } else { sum.clone() };
    context.view.put(&key, TransactionValue { bytes: stored.into(), ..current })?;
    Ok(Reply::bulk(sum))
}
