//! The commands that work on many bits of a string: `BITCOUNT`, `BITPOS` and `BITOP`.

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::TransactionValue;

use super::values::read_string;
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(super) fn bitcount(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let Some(value) = read_string(context, &context.key(name)?)? else {
        return Ok(Reply::Integer(0));
    };

    let (start, end) = match options {
        [] => (0, -1),
        [start, end] | [start, end, _] => (parse_integer(start)?, parse_integer(end)?),
        _ => return Err(SYNTAX),
    };
    if end < start && start < 0 {
        return Ok(Reply::Integer(0));
    }
    let bits = bit_range(&value.bytes, (start, end), parse_unit(options.get(2))?);
    let counts = masked(&value.bytes, bits, 0).map(|(_, byte)| u64::from(byte.count_ones()));
    Ok(counts.sum::<u64>().into())
}

pub(super) fn bitpos(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bit], options) = split(arguments)?;
    let bit @ (0 | 1) = parse_integer(bit)? else {
        return Err(CommandError::text("ERR The bit argument must be 1 or 0."));
    };

    let Some(value) = read_string(context, &context.key(name)?)? else {
        return Ok(Reply::Integer(-bit));
    };

    if options.len() > 3 {
        return Err(SYNTAX);
    }
    let index = |at: usize| options.get(at).map(|index| parse_integer(index)).transpose();
    let (start, unit, end) = (index(0)?, parse_unit(options.get(2))?, index(1)?);
    let bits = bit_range(&value.bytes, (start.unwrap_or(0), end.unwrap_or(-1)), unit);
    let found = masked(&value.bytes, bits.clone(), if bit == 0 { 0xff } else { 0 })
        .find(|(_, byte)| *byte != 0);
    Ok(match found {
        Some((first_bit, byte)) => Reply::count(first_bit + byte.leading_zeros() as usize),
        // Without an end, the string counts as followed by zeros.
        None if bit == 0 && end.is_none() && !bits.is_empty() => Reply::count(bits.end),
        None => Reply::Integer(-1),
    })
}

pub(super) fn bitop(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([operator, destination, first], others) = split(arguments)?;
    let operator = keyword(operator);
    match (operator.as_str(), others) {
        ("and" | "or" | "xor", _) | ("not", []) => {}
        ("not", _) => {
            return Err(CommandError::text(
                "ERR BITOP NOT must be called with a single source key.",
            ));
        }
        _ => return Err(SYNTAX),
    }
    let mut read = |name: &Bytes| {
        Ok::<_, CommandError>(read_string(context, &context.key(name)?)?.unwrap_or_default().bytes)
    };
    let mut result = read(first)?.to_vec();
    for name in others {
        let other = read(name)?;
        result.resize(result.len().max(other.len()), 0);
        let (common, rest) = result.split_at_mut(other.len());
        let pairs = common.iter_mut().zip(&other[..]);
        match operator.as_str() {
            "or" => pairs.for_each(|(byte, other)| *byte |= other),
            "xor" => pairs.for_each(|(byte, other)| *byte ^= other),
            _ => {
                pairs.for_each(|(byte, other)| *byte &= other);
                rest.fill(0);
            }
        }
    }
    if operator == "not" {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    let (key, length) = (context.key(destination)?, result.len());
    match length {
        0 => context.view.delete(&key)?,
        _ => context
            .view
            .put(&key, TransactionValue { bytes: result.into(), ..Default::default() })?,
    }
    Ok(Reply::count(length))
}

/// Returns the number of bits that an index counts.
fn parse_unit(argument: Option<&Bytes>) -> Result<usize, CommandError> {
    match argument.map(|unit| keyword(unit)).as_deref() {
        None | Some("byte") => Ok(8),
        Some("bit") => Ok(1),
        _ => Err(SYNTAX),
    }
}

/// Converts inclusive indexes to a range of bits. An index before the start means the first unit.
fn bit_range(bytes: &[u8], (start, end): (i64, i64), unit: usize) -> Range<usize> {
    let length = bytes.len() * 8 / unit;
    let resolve = |index: i64| {
        usize::try_from(index)
            .unwrap_or_else(|_| length.saturating_sub(index.unsigned_abs() as usize))
    };
    resolve(start).min(length) * unit..(resolve(end) + 1).min(length) * unit
}

/// Returns the bytes that contain a range of bits, each with the position of its first bit. They are
/// XORed with `invert`, and the bits outside the range are cleared.
fn masked(bytes: &[u8], bits: Range<usize>, invert: u8) -> impl Iterator<Item = (usize, u8)> {
    let covered = bytes.iter().enumerate().take(bits.end.div_ceil(8)).skip(bits.start / 8);
    covered.map(move |(index, byte)| {
        let first = index * 8;
        let (before, after) =
            (bits.start.saturating_sub(first), (first + 8).saturating_sub(bits.end));
        (first, (byte ^ invert) & (0xff >> before) & (0xff << after))
    })
}
