//! `INCR` and related commands. A new counter is stored as a JSON number, like the counters created
//! through the HTTP API.

use bytes::Bytes;
use kvstore_structures::{TransactionValue, json_number};
use kvstore_types::{Edit, Expiry, Key, MediaType};
use smallvec::SmallVec;

use super::values::read_string;
use crate::{
    error::{CommandError, NOT_FINITE, NOT_FLOAT, OVERFLOW},
    handler::{
        arguments::{parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::{numbers::Float, reply::Reply},
};

/// Returns the amount to add. `sign` is 1 for `INCR` and `INCRBY`, and -1 for `DECR` and `DECRBY`.
/// The amount follows the key in `arguments`, and is 1 by default.
fn delta(sign: i64, arguments: &[Bytes]) -> Result<i64, CommandError> {
    let amount = arguments.get(1).map_or(Ok(1), |amount| parse_integer(amount))?;
    amount.checked_mul(sign).ok_or(CommandError::text("ERR decrement would overflow"))
}

/// Returns the increment as a patch that the store can apply, or `None` if the amount is invalid.
pub(crate) fn patch(sign: i64, arguments: &[Bytes]) -> Option<(Edit, Expiry)> {
    Some((Edit::Increment(delta(sign, arguments).ok()?), Expiry::Keep))
}

/// Reads a counter. A missing key counts as zero.
fn counter(context: &mut CommandContext<'_>, key: &Key) -> Result<TransactionValue, CommandError> {
    Ok(read_string(context, key)?.unwrap_or_else(|| TransactionValue {
        bytes: Bytes::from_static(b"0"),
        media_type: Some(MediaType::json()),
        ttl: None,
    }))
}

/// Returns the text of a counter, without the whitespace that may surround a JSON number.
fn digits(content: &TransactionValue) -> &[u8] {
    if content.is_json() { content.bytes.trim_ascii() } else { &content.bytes }
}

pub(crate) fn increment(
    context: &mut CommandContext<'_>,
    sign: i64,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let delta = delta(sign, arguments)?;

    let key = context.key(name)?;
    let current = counter(context, &key)?;
    let sum = parse_integer(digits(&current))?.checked_add(delta).ok_or(OVERFLOW)?;

    // `Bytes::from_owner` allocates once, while `Bytes` from a `Vec` can allocate again when
    // cloned.
    let sum_text = SmallVec::<u8, 20>::from(itoa::Buffer::new().format(sum).as_bytes());
    let bytes = Bytes::from_owner(sum_text);
    context.view.put(&key, TransactionValue { bytes, ..current })?;
    Ok(Reply::Integer(sum))
}

pub(crate) fn incrbyfloat(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, delta], _) = split(arguments)?;
    let key = context.key(name)?;
    let current = counter(context, &key)?;

    let number = Float::parse(digits(&current)).ok_or(NOT_FLOAT)?;
    let delta = Float::parse(delta).ok_or(NOT_FLOAT)?;
    let sum = number.plus(delta).ok_or(NOT_FINITE)?;

    let stored = if current.is_json() { json_number(&sum) } else { sum.clone() };
    context.view.put(&key, TransactionValue { bytes: stored.into(), ..current })?;
    Ok(Reply::bulk(sum))
}
