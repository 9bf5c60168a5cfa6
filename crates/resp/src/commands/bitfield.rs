//! `BITFIELD` and `BITFIELD_RO`, which read and write integers at bit offsets in a string. Bit 0 is
//! the most significant bit of the first byte.

use bytes::Bytes;
use kvstore_service::Permission;

use super::values::{edited_string, padded_copy, read_string};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::{BIT_OFFSET_MAX, INLINE_PADDING_BYTES_MAX},
    protocol::{numbers::integer, reply::Reply},
};

pub(super) fn bitfield(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    execute(context, name, &parse_operations(options)?)
}

pub(super) fn bitfield_ro(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let operations = parse_operations(options)?;
    if operations.iter().any(BitfieldOperation::writes) {
        return Err(CommandError::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }

    execute(context, name, &operations)
}

/// Implements `GETBIT`, or `SETBIT` if there is a value.
pub(super) fn single_bit(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, offset], value) = split(arguments)?;

    // Only `BITFIELD` accepts an offset such as `#2`. An empty offset fails with the right error.
    let offset: &[u8] = if offset.starts_with(b"#") { b"" } else { offset };
    let field = Bitfield::parse(b"u1", offset)?;
    let action = match value.first().map(|value| integer(value)) {
        None => BitfieldAction::Get,
        Some(Some(bit @ (0 | 1))) => BitfieldAction::Set(bit),
        Some(_) => return Err(CommandError::text("ERR bit is not an integer or out of range")),
    };

    let operation = BitfieldOperation { field, action, overflow: BitfieldOverflow::Wrap };
    match execute(context, name, &[operation])? {
        Reply::Array(mut bits) => bits.pop().ok_or(SYNTAX),
        reply => Ok(reply),
    }
}

fn execute(
    context: &mut CommandContext<'_>,
    name: &[u8],
    operations: &[BitfieldOperation],
) -> CommandResult {
    let key = context.key(name)?;
    let previous = read_string(context, &key)?.unwrap_or_default();
    context.charge(operations.len() * size_of::<Reply>())?;

    let writes = operations.iter().filter(|operation| operation.writes());
    let written_end = writes.map(|operation| operation.field.end_byte()).max();
    let Some(written_end) = written_end else {
        // All operations are reads, so the string needs neither padding nor a copy.
        let values = operations.iter().map(|operation| operation.field.read(&previous.bytes));
        return Ok(Reply::Array(values.map(Reply::Integer).collect()));
    };

    // The command needs write permission even if it turns out to change nothing.
    context.view.contains(&key, Permission::Write)?;

    let length = previous.bytes.len().max(written_end);
    if length > context.node.service.limits().value_bytes_max {
        return Err(CommandError::string_too_large());
    }
    if length - previous.bytes.len() > INLINE_PADDING_BYTES_MAX {
        context.view.require_thread()?;
    }

    // As in Redis, the string grows even if `OVERFLOW FAIL` then prevents the write.
    let mut bytes = padded_copy(&previous.bytes, length);
    let replies = operations.iter().map(|operation| operation.apply(&mut bytes)).collect();

    if bytes != previous.bytes {
        context.view.put(&key, edited_string(&previous, bytes))?;
    }
    Ok(Reply::Array(replies))
}

fn parse_operations(mut arguments: &[Bytes]) -> Result<Vec<BitfieldOperation>, CommandError> {
    let mut operations = Vec::new();
    let mut overflow = BitfieldOverflow::Wrap;

    while let Some((subcommand, rest)) = arguments.split_first() {
        arguments = match (keyword(subcommand).as_str(), rest) {
            ("get", [encoding, offset, rest @ ..]) => {
                let field = Bitfield::parse(encoding, offset)?;
                operations.push(BitfieldOperation { field, action: BitfieldAction::Get, overflow });
                rest
            }
            (name @ ("set" | "incrby"), [encoding, offset, number, rest @ ..]) => {
                let field = Bitfield::parse(encoding, offset)?;
                let number = parse_integer(number)?;
                let action = match name {
                    "set" => BitfieldAction::Set(number),
                    _ => BitfieldAction::Add(number),
                };
                operations.push(BitfieldOperation { field, action, overflow });
                rest
            }
            ("overflow", [mode, rest @ ..]) => {
                overflow = BitfieldOverflow::parse(mode)?;
                rest
            }
            _ => return Err(SYNTAX),
        };
    }

    Ok(operations)
}

fn parse_unsigned(digits: &[u8]) -> Option<usize> {
    usize::try_from(integer(digits)?).ok()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BitfieldAction {
    Get,
    Set(i64),
    Add(i64),
}

/// The policy for writing a number that does not fit in its field.
#[derive(Debug, Clone, Copy)]
enum BitfieldOverflow {
    Wrap,
    Saturate,
    Fail,
}

impl BitfieldOverflow {
    fn parse(mode: &[u8]) -> Result<Self, CommandError> {
        match keyword(mode).as_str() {
            "wrap" => Ok(Self::Wrap),
            "sat" => Ok(Self::Saturate),
            "fail" => Ok(Self::Fail),
            _ => Err(CommandError::text("ERR Invalid OVERFLOW type specified")),
        }
    }
}

#[derive(Debug)]
struct BitfieldOperation {
    field: Bitfield,
    action: BitfieldAction,
    overflow: BitfieldOverflow,
}

impl BitfieldOperation {
    fn writes(&self) -> bool {
        self.action != BitfieldAction::Get
    }

    /// Runs the operation on a string that is long enough for its write, and returns its reply.
    fn apply(&self, bytes: &mut [u8]) -> Reply {
        let field = self.field;
        let previous = field.read(bytes);
        let (min, max) = field.range();

        let wanted = match self.action {
            BitfieldAction::Get => return Reply::Integer(previous),
            BitfieldAction::Set(number) => field.widen(number),
            BitfieldAction::Add(increment) => i128::from(previous) + i128::from(increment),
        };

        let nearest = wanted.clamp(min.into(), max.into());
        let fits = nearest == wanted;
        let written = match self.overflow {
            BitfieldOverflow::Wrap => wanted,
            BitfieldOverflow::Saturate => nearest,
            BitfieldOverflow::Fail if fits => wanted,
            BitfieldOverflow::Fail => return Reply::Null,
        };
        field.write(bytes, written);

        let is_set = matches!(self.action, BitfieldAction::Set(_));
        Reply::Integer(if is_set { previous } else { field.read(bytes) })
    }
}

/// The position and encoding of an integer in a string.
#[derive(Debug, Clone, Copy)]
struct Bitfield {
    offset: usize,
    /// The number of bits, which is at most 64 for a signed field and 63 for an unsigned one.
    width: usize,
    is_signed: bool,
}

impl Bitfield {
    /// Parses an encoding such as `i16`, and an offset. An offset that starts with `#` counts
    /// fields instead of bits.
    fn parse(encoding: &[u8], offset: &[u8]) -> Result<Self, CommandError> {
        let encoding = encoding.split_first().map(|(sign, width)| (*sign, parse_unsigned(width)));
        let (is_signed, width) = match encoding {
            Some((b'i', Some(width @ 1..=64))) => (true, width),
            Some((b'u', Some(width @ 1..=63))) => (false, width),
            _ => {
                return Err(CommandError::text(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                     supported but i64 is.",
                ));
            }
        };

        let offset = match offset {
            [b'#', index @ ..] => parse_unsigned(index).and_then(|index| index.checked_mul(width)),
            _ => parse_unsigned(offset),
        };
        offset
            .filter(|offset| *offset <= BIT_OFFSET_MAX)
            .map(|offset| Self { offset, width, is_signed })
            .ok_or(CommandError::text("ERR bit offset is not an integer or out of range"))
    }

    /// Returns the length of the shortest string that contains the field.
    const fn end_byte(self) -> usize {
        (self.offset + self.width).div_ceil(8)
    }

    /// Returns the smallest and the largest number that fit in the field.
    const fn range(self) -> (i64, i64) {
        if self.is_signed {
            (i64::MIN >> (64 - self.width), i64::MAX >> (64 - self.width))
        } else {
            (0, i64::MAX >> (63 - self.width))
        }
    }

    /// Converts the argument of `SET` for the overflow check. As in Redis, some negative numbers
    /// count as too large instead of too small, so `OVERFLOW SAT SET u8 0 -1` stores 255. This
    /// applies to every negative number for an unsigned field. For a signed field, it applies only
    /// if `max - number` overflows an `i64`, as it does for `i64::MIN` in an `i8` field.
    fn widen(self, number: i64) -> i128 {
        let (min, max) = self.range();
        if number >= min {
            return number.into();
        }

        let distance_overflows = max.checked_sub(number).is_none();
        if !self.is_signed || distance_overflows {
            number.cast_unsigned().into()
        } else {
            number.into()
        }
    }

    /// Returns the byte index and the mask of each bit, starting with the most significant one.
    fn bits(self) -> impl DoubleEndedIterator<Item = (usize, u8)> {
        (self.offset..self.offset + self.width).map(|bit| (bit / 8, 0x80 >> (bit % 8)))
    }

    /// Reads the field. Bits after the end of the string count as zeros.
    fn read(self, bytes: &[u8]) -> i64 {
        let number = self.bits().fold(0, |number: i64, (index, mask)| {
            number << 1 | i64::from(bytes.get(index).is_some_and(|byte| byte & mask != 0))
        });

        // Shifting the field to the top and back extends its sign.
        let unused = 64 - self.width;
        if self.is_signed { number << unused >> unused } else { number }
    }

    /// Writes as many of the number's low bits as fit in the field. The caller has already padded
    /// the string to [`Self::end_byte`].
    fn write(self, bytes: &mut [u8], number: i128) {
        for (shift, (index, mask)) in self.bits().rev().enumerate() {
            if let Some(byte) = bytes.get_mut(index) {
                *byte = if (number >> shift) & 1 == 1 { *byte | mask } else { *byte & !mask };
            }
        }
    }
}
