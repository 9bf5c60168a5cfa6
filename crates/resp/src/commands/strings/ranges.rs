//! The commands that read or write part of a string: `GETRANGE`, `APPEND` and `SETRANGE`.

use bytes::Bytes;
use kvstore_structures::TransactionValue;
use kvstore_types::Key;

use super::{
    value,
    values::{edited_string, padded_copy, position_of_index, read_string},
};
use crate::{
    error::CommandError,
    handler::{
        arguments::{parse_integer, split},
        call::STEP_BYTES,
        command::{CommandContext, CommandResult},
    },
    protocol::{numbers::integer, reply::Reply},
};

pub(crate) fn getrange(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, start, end], _) = split(arguments)?;
    let start = parse_integer(start)?;
    let end = parse_integer(end)?;

    let bytes = value(context, &context.key(name)?)?.unwrap_or_default();
    let first = position_of_index(start, bytes.len());
    let last = position_of_index(end, bytes.len());
    let range = first..last.saturating_add(1).min(bytes.len());

    // Two negative indexes in reverse order select nothing, even if both are clamped to position 0.
    let is_reversed = start < 0 && start > end;
    let is_empty = range.is_empty() || is_reversed;
    Ok(Reply::Bulk(if is_empty { Bytes::new() } else { bytes.slice(range) }))
}

pub(crate) fn append(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bytes], _) = split(arguments)?;
    let key = context.key(name)?;
    let previous = read_string(context, &key)?.unwrap_or_default();
    overwrite(context, &key, &previous, previous.bytes.len(), bytes)
}

pub(crate) fn setrange(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, offset, bytes], _) = split(arguments)?;
    let offset = usize::try_from(parse_integer(offset)?)
        .map_err(|_| CommandError::text("ERR offset is out of range"))?;

    let key = context.key(name)?;
    let previous = read_string(context, &key)?.unwrap_or_default();

    if bytes.is_empty() {
        Ok(Reply::count(previous.bytes.len()))
    } else {
        overwrite(context, &key, &previous, offset, bytes)
    }
}

/// Estimates the work of padding a string up to the offset of `SETRANGE`.
pub(crate) fn setrange_steps(arguments: &[Bytes]) -> usize {
    let offset = arguments.get(1).and_then(|offset| u32::try_from(integer(offset)?).ok());
    offset.unwrap_or(0) as usize / STEP_BYTES
}

/// Writes `bytes` into a value at `offset`, padding the value with zeros if needed. Returns the new
/// length.
fn overwrite(
    context: &mut CommandContext<'_>,
    key: &Key,
    previous: &TransactionValue,
    offset: usize,
    bytes: &[u8],
) -> CommandResult {
    let length = previous.bytes.len().max(offset.saturating_add(bytes.len()));
    if length > context.node.service.limits().value_bytes_max {
        return Err(CommandError::string_too_large());
    }

    // The padding makes the range valid.
    let mut new = padded_copy(&previous.bytes, length);
    if let Some(part) = new.get_mut(offset..offset + bytes.len()) {
        part.copy_from_slice(bytes);
    }

    context.view.put(key, edited_string(previous, new))?;
    Ok(Reply::count(length))
}
