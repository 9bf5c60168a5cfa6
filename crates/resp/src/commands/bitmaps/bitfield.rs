//! `BITFIELD` and `BITFIELD_RO`, which read and write integers at bit offsets in a string, and
//! `GETBIT` and `SETBIT`.

use bytes::Bytes;
use kvstore_service::Permission;

use super::bit_integer::Bitfield;
use crate::{
    commands::strings::values::{edited_string, padded_copy, read_string},
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::INLINE_PADDING_BYTES_MAX,
    protocol::{numbers::integer, reply::Reply},
};

pub(crate) fn bitfield(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    execute(context, name, &parse_operations(options)?)
}

pub(crate) fn bitfield_ro(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let operations = parse_operations(options)?;
    if operations.iter().any(BitfieldOperation::writes) {
        return Err(CommandError::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }

    execute(context, name, &operations)
}

/// Implements `GETBIT`, or `SETBIT` if there is a value.
pub(crate) fn single_bit(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, offset], value) = split(arguments)?;

    let field = Bitfield::parse_single_bit(offset)?;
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
    // Much padding takes too long for an async worker. On one, `require_thread` fails, and the
    // transaction then runs again on a blocking thread.
    let padding_bytes = length - previous.bytes.len();
    if padding_bytes > INLINE_PADDING_BYTES_MAX {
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
