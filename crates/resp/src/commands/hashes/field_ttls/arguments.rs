//! The arguments that the commands for field TTLs have in common, such as the list that starts with
//! `FIELDS`.

use bytes::Bytes;
use kvstore_structures::{FieldDeadline, FieldTtl};

use crate::{
    commands::{hashes::open, options::counts::parse_at_least},
    error::{CommandError, display_bytes},
    handler::{arguments::split, command::CommandContext},
    protocol::numbers::integer,
};

pub(super) const NO_FIELDS: CommandError = CommandError::text("ERR missing FIELDS argument");
pub(super) const REPEATED_FIELDS: CommandError =
    CommandError::text("ERR FIELDS keyword specified multiple times");
const TOO_FEW_FIELDS: CommandError = CommandError::text("ERR wrong number of arguments");

/// What a command does to the TTLs of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TtlChange {
    /// A deadline in this variant is in the future.
    Set(FieldTtl),
    /// The deadline has passed, so the fields are deleted.
    Delete,
}

impl TtlChange {
    pub(super) fn until(context: &CommandContext<'_>, deadline: FieldDeadline) -> Self {
        if deadline.has_passed(context.view.now()) {
            Self::Delete
        } else {
            Self::Set(FieldTtl::Until(deadline))
        }
    }

    pub(super) const fn sets_deadline(self) -> bool {
        matches!(self, Self::Set(FieldTtl::Until(_)))
    }
}

/// Returns the key's name and the parsed arguments after it. As in Redis, a key of the wrong type
/// takes precedence over an error in those arguments.
pub(super) fn parse_call<'a, T>(
    context: &mut CommandContext<'_>,
    arguments: &'a [Bytes],
    parse_rest: impl FnOnce(&CommandContext<'_>, &'a [Bytes]) -> Result<T, CommandError>,
) -> Result<(&'a Bytes, T), CommandError> {
    let ([name], rest) = split(arguments)?;

    let parsed = parse_rest(context, rest);
    if parsed.is_err() {
        // This fails if the key holds another type.
        open(context, name)?;
    }
    Ok((name, parsed?))
}

/// Parses the list of fields of a command that has no options.
pub(super) fn parse_fields(arguments: &[Bytes]) -> Result<&[Bytes], CommandError> {
    let ([word, count], fields) = split(arguments)?;
    if !is_fields(word) {
        return Err(CommandError::text(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }

    let count = parse_at_least(count, 1, "ERR Number of fields must be a positive integer")?;
    if count != fields.len() as u64 {
        return Err(CommandError::text(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(fields)
}

/// Removes `numfields` and that many fields from the front of `rest`, and returns the fields. Fails
/// with the message `invalid` if `numfields` is not a positive 32-bit integer.
pub(super) fn take_counted<'a>(
    rest: &mut &'a [Bytes],
    strings_per_field: usize,
    invalid: &'static str,
) -> Result<&'a [Bytes], CommandError> {
    let count = rest.split_off_first().and_then(|count| integer(count));
    let count = count.filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(CommandError::text(invalid))?;

    rest.split_off(..count as usize * strings_per_field).ok_or(TOO_FEW_FIELDS)
}

pub(super) const fn is_fields(argument: &[u8]) -> bool {
    argument.eq_ignore_ascii_case(b"fields")
}

pub(super) fn unknown_argument(argument: &[u8]) -> CommandError {
    format!("ERR unknown argument: {}", display_bytes(argument)).into()
}
