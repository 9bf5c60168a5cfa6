//! The bitmap commands. This file has those that work on many bits of a string: `BITCOUNT`, `BITPOS`
//! and `BITOP`.

mod bit_integer;
pub(super) mod bitfield;

use std::ops::Range;

use bytes::Bytes;
use kvstore_structures::TransactionValue;

use super::strings::values::{position_of_index, read_string};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

const WORD_BYTES: usize = size_of::<u64>();
const WORD_BITS: usize = u64::BITS as usize;

/// The `flip` mask of [`masked`] that leaves the bytes unchanged.
const FLIP_NONE: u8 = 0;
const FLIP_ALL: u8 = 0xff;

pub(super) fn bitcount(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let (start, end) = match options {
        [] => (0, -1),
        [start, end] | [start, end, _] => (parse_integer(start)?, parse_integer(end)?),
        _ => return Err(SYNTAX),
    };
    let unit = parse_unit(options.get(2))?;

    let Some(value) = read_string(context, &context.key(name)?)? else {
        return Ok(Reply::Integer(0));
    };

    // Two negative indexes in reverse order select nothing. `bit_range` could clamp both of them to
    // the first unit, and would then select that unit.
    if end < start && start < 0 {
        return Ok(Reply::Integer(0));
    }

    let bits = bit_range(&value.bytes, (start, end), unit);
    let BitWords { before, words, after } = BitWords::of(&value.bytes, bits);

    let in_words: usize =
        words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize).sum();
    let edges =
        masked(&value.bytes, before, FLIP_NONE).chain(masked(&value.bytes, after, FLIP_NONE));
    let in_edges: usize = edges.map(|(_, byte)| byte.count_ones() as usize).sum();
    Ok(Reply::count(in_words + in_edges))
}

pub(super) fn bitpos(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bit], options) = split(arguments)?;
    let bit @ (0 | 1) = parse_integer(bit)? else {
        return Err(CommandError::text("ERR The bit argument must be 1 or 0."));
    };

    // The options are `start end unit`, but an invalid unit is reported before an invalid end.
    if options.len() > 3 {
        return Err(SYNTAX);
    }
    let start = options.first().map(|start| parse_integer(start)).transpose()?;
    let unit = parse_unit(options.get(2))?;
    let end = options.get(1).map(|end| parse_integer(end)).transpose()?;

    let Some(value) = read_string(context, &context.key(name)?)? else {
        // A missing key consists of zeros, so it starts with a clear bit and has no set bit.
        return Ok(Reply::Integer(if bit == 0 { 0 } else { -1 }));
    };

    // To find a clear bit, search the inverted bytes for a set bit.
    let flip = if bit == 0 { FLIP_ALL } else { FLIP_NONE };
    let bits = bit_range(&value.bytes, (start.unwrap_or(0), end.unwrap_or(-1)), unit);

    let BitWords { before, words, .. } = BitWords::of(&value.bytes, bits.clone());
    let skipped_words = words.iter().take_while(|word| **word == [flip; WORD_BYTES]).count();
    let rest = before.end + skipped_words * WORD_BITS..bits.end;
    let found = masked(&value.bytes, before, flip)
        .chain(masked(&value.bytes, rest, flip))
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
    let operator = BitOperator::parse(operator)?;
    if operator == BitOperator::Not && !others.is_empty() {
        return Err(CommandError::text("ERR BITOP NOT must be called with a single source key."));
    }

    let mut result = read_operand(context, first)?.to_vec();
    for name in others {
        let other = read_operand(context, name)?;
        operator.combine(&mut result, &other);
    }
    if operator == BitOperator::Not {
        for byte in &mut result {
            *byte = !*byte;
        }
    }

    let key = context.key(destination)?;
    let length = result.len();
    if length == 0 {
        context.view.delete(&key)?;
    } else {
        context.view.put(&key, TransactionValue { bytes: result.into(), ..Default::default() })?;
    }
    Ok(Reply::count(length))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BitOperator {
    And,
    Or,
    Xor,
    Not,
}

impl BitOperator {
    fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match keyword(argument).as_str() {
            "and" => Ok(Self::And),
            "or" => Ok(Self::Or),
            "xor" => Ok(Self::Xor),
            "not" => Ok(Self::Not),
            _ => Err(SYNTAX),
        }
    }

    /// Combines another operand into `result`. The shorter one counts as padded with zeros.
    fn combine(self, result: &mut Vec<u8>, other: &[u8]) {
        result.resize(result.len().max(other.len()), 0);
        let (common, rest) = result.split_at_mut(other.len());

        match self {
            Self::And => {
                combine_bytes(common, other, |byte, other| byte & other);
                rest.fill(0);
            }
            Self::Or => combine_bytes(common, other, |byte, other| byte | other),
            Self::Xor => combine_bytes(common, other, |byte, other| byte ^ other),
            // `NOT` has no second operand.
            Self::Not => {}
        }
    }
}

fn combine_bytes(result: &mut [u8], other: &[u8], operation: impl Fn(u8, u8) -> u8) {
    for (byte, other) in result.iter_mut().zip(other) {
        *byte = operation(*byte, *other);
    }
}

/// Reads a source of `BITOP`. A missing key counts as an empty string.
fn read_operand(context: &mut CommandContext<'_>, name: &[u8]) -> Result<Bytes, CommandError> {
    let key = context.key(name)?;
    Ok(read_string(context, &key)?.unwrap_or_default().bytes)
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
    let first = position_of_index(start, length).min(length);
    let after_last = (position_of_index(end, length) + 1).min(length);
    first * unit..after_last * unit
}

/// A range of bits, divided so that most of it is examined a word at a time. `BITCOUNT` and `BITPOS`
/// on large bitmaps need this.
struct BitWords<'a> {
    /// The bits before the first word.
    before: Range<usize>,
    words: &'a [[u8; WORD_BYTES]],
    /// The bits after the last word.
    after: Range<usize>,
}

impl<'a> BitWords<'a> {
    fn of(bytes: &'a [u8], bits: Range<usize>) -> Self {
        let start = bits.start.next_multiple_of(8).min(bits.end);
        // A range that is empty or ends within its first byte has no whole bytes.
        let whole_bytes = bytes.get(start / 8..bits.end / 8).unwrap_or_default();
        let (words, _) = whole_bytes.as_chunks();

        let end = start + words.len() * WORD_BITS;
        Self { before: bits.start..start, words, after: end..bits.end }
    }
}

/// Returns the bytes that contain a range of bits, each with the position of its first bit. They
/// are XORed with `flip`, and the bits outside the range are cleared.
fn masked(bytes: &[u8], bits: Range<usize>, flip: u8) -> impl Iterator<Item = (usize, u8)> {
    let covered = bytes.iter().enumerate().take(bits.end.div_ceil(8)).skip(bits.start / 8);
    covered.map(move |(index, byte)| {
        let first_bit = index * 8;
        let bits_before_range = bits.start.saturating_sub(first_bit);
        let bits_after_range = (first_bit + 8).saturating_sub(bits.end);
        let in_range = (0xff >> bits_before_range) & (0xff << bits_after_range);
        (first_bit, (byte ^ flip) & in_range)
    })
}
