//! Parses the arguments of the commands for field TTLs, with the error messages of Redis 8. Their
//! options may come before or after the list that starts with `FIELDS`.

use bytes::Bytes;
use kvstore_service::{FieldDeadline, FieldExpiry, FieldTtl};

use super::{
    collections::parse_at_least,
    expiry::{EX, EXAT, PX, PXAT, TimeUnit},
};
use crate::{
    error::{CommandError, display_bytes},
    handler::{
        arguments::{keyword, split},
        command::CommandContext,
    },
    protocol::numbers::integer,
};

const NO_FIELDS: CommandError = CommandError::text("ERR missing FIELDS argument");
const REPEATED_FIELDS: CommandError =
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

/// The condition under which `HEXPIRE` changes a field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpireCondition {
    Always,
    WithoutTtl,
    WithTtl,
    Later,
    Earlier,
}

impl ExpireCondition {
    fn parse(option: &[u8]) -> Result<Self, CommandError> {
        match keyword(option).as_str() {
            "nx" => Ok(Self::WithoutTtl),
            "xx" => Ok(Self::WithTtl),
            "gt" => Ok(Self::Later),
            "lt" => Ok(Self::Earlier),
            _ => Err(unknown_argument(option)),
        }
    }

    /// A field without a TTL counts as expiring later than any deadline.
    pub(super) fn allows(self, current: FieldExpiry, new: FieldDeadline) -> bool {
        let current = current.deadline();
        match self {
            Self::Always => true,
            Self::WithoutTtl => current.is_none(),
            Self::WithTtl => current.is_some(),
            Self::Later => current.is_some_and(|current| new > current),
            Self::Earlier => current.is_none_or(|current| new < current),
        }
    }
}

/// The arguments of `HEXPIRE` and its variants after the key.
pub(super) struct ExpireArguments<'a> {
    pub(super) deadline: FieldDeadline,
    pub(super) condition: ExpireCondition,
    pub(super) fields: &'a [Bytes],
}

impl<'a> ExpireArguments<'a> {
    pub(super) fn parse(
        context: &CommandContext<'_>,
        command: &str,
        unit: TimeUnit,
        arguments: &'a [Bytes],
    ) -> Result<Self, CommandError> {
        let ([time], mut rest) = split(arguments)?;
        let deadline = unit.parse_field_deadline(context, command, time)?;

        let mut fields = None;
        let mut condition = ExpireCondition::Always;
        let mut has_conflict = false;
        while let Some(option) = rest.split_off_first() {
            if is_fields(option) {
                if fields.is_some() {
                    return Err(REPEATED_FIELDS);
                }
                fields = Some(Self::take_fields(&mut rest)?);
                continue;
            }

            // A condition may be repeated. Two different ones are reported after all other errors.
            let parsed = ExpireCondition::parse(option)?;
            if condition != ExpireCondition::Always && condition != parsed {
                has_conflict = true;
            }
            condition = parsed;
        }

        let fields = fields.ok_or(NO_FIELDS)?;
        if has_conflict {
            return Err(CommandError::text("ERR Multiple condition flags specified"));
        }
        Ok(Self { deadline, condition, fields })
    }

    fn take_fields(rest: &mut &'a [Bytes]) -> Result<&'a [Bytes], CommandError> {
        if rest.len() < 2 {
            return Err(CommandError::text(
                "ERR FIELDS requires at least numfields and one field argument",
            ));
        }
        take_counted(rest, 1, "ERR Parameter `numFields` should be greater than 0")
    }
}

/// The two commands that combine an access to fields with a change of their TTLs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldAccess {
    Get,
    Set,
}

impl FieldAccess {
    const fn command(self) -> &'static str {
        match self {
            Self::Get => "hgetex",
            Self::Set => "hsetex",
        }
    }

    const fn default_ttl(self) -> FieldTtl {
        match self {
            Self::Get => FieldTtl::Keep,
            Self::Set => FieldTtl::Persist,
        }
    }

    const fn repeated_ttl(self) -> CommandError {
        CommandError::text(match self {
            Self::Get => "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
            Self::Set => "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
        })
    }

    fn take_fields<'a>(self, rest: &mut &'a [Bytes]) -> Result<&'a [Bytes], CommandError> {
        if rest.is_empty() {
            return Err(CommandError::arity(self.command()));
        }

        let strings_per_field = if self == Self::Set { 2 } else { 1 };
        take_counted(rest, strings_per_field, "ERR invalid number of fields")
    }
}

/// The condition under which `HSETEX` sets its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetCondition {
    NoneExists,
    AllExist,
}

/// An option of `HGETEX` or `HSETEX`.
enum AccessOption {
    Fields,
    /// A time follows.
    Expire(TimeUnit),
    Ttl(FieldTtl),
    Condition(SetCondition),
}

impl AccessOption {
    fn parse(access: FieldAccess, option: &[u8]) -> Result<Self, CommandError> {
        Ok(match (keyword(option).as_str(), access) {
            ("fields", _) => Self::Fields,
            ("ex", _) => Self::Expire(EX),
            ("px", _) => Self::Expire(PX),
            ("exat", _) => Self::Expire(EXAT),
            ("pxat", _) => Self::Expire(PXAT),
            ("persist", FieldAccess::Get) => Self::Ttl(FieldTtl::Persist),
            ("keepttl", FieldAccess::Set) => Self::Ttl(FieldTtl::Keep),
            ("fnx", FieldAccess::Set) => Self::Condition(SetCondition::NoneExists),
            ("fxx", FieldAccess::Set) => Self::Condition(SetCondition::AllExist),
            _ => return Err(unknown_argument(option)),
        })
    }
}

/// The arguments of `HGETEX` or `HSETEX` after the key.
pub(super) struct AccessArguments<'a> {
    pub(super) change: TtlChange,
    pub(super) condition: Option<SetCondition>,
    /// For `HSETEX`, each field is followed by its value.
    pub(super) fields: &'a [Bytes],
}

impl<'a> AccessArguments<'a> {
    pub(super) fn parse(
        context: &CommandContext<'_>,
        access: FieldAccess,
        mut rest: &'a [Bytes],
    ) -> Result<Self, CommandError> {
        let mut fields = None;
        let mut change = None;
        let mut condition = None;

        while let Some(option) = rest.split_off_first() {
            match AccessOption::parse(access, option)? {
                AccessOption::Fields if fields.is_some() => return Err(REPEATED_FIELDS),
                AccessOption::Fields => fields = Some(access.take_fields(&mut rest)?),
                AccessOption::Expire(_) | AccessOption::Ttl(_) if change.is_some() => {
                    return Err(access.repeated_ttl());
                }
                AccessOption::Expire(unit) => {
                    let time = rest.split_off_first();
                    let time = time.ok_or(CommandError::text("ERR missing expire time"))?;
                    let deadline = unit.parse_field_deadline(context, access.command(), time)?;
                    change = Some(TtlChange::until(context, deadline));
                }
                AccessOption::Ttl(ttl) => change = Some(TtlChange::Set(ttl)),
                AccessOption::Condition(_) if condition.is_some() => {
                    return Err(CommandError::text(
                        "ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
                AccessOption::Condition(parsed) => condition = Some(parsed),
            }
        }

        let change = change.unwrap_or(TtlChange::Set(access.default_ttl()));
        Ok(Self { change, condition, fields: fields.ok_or(NO_FIELDS)? })
    }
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
fn take_counted<'a>(
    rest: &mut &'a [Bytes],
    strings_per_field: usize,
    invalid: &'static str,
) -> Result<&'a [Bytes], CommandError> {
    let count = rest.split_off_first().and_then(|count| integer(count));
    let count = count.filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(CommandError::text(invalid))?;

    rest.split_off(..count as usize * strings_per_field).ok_or(TOO_FEW_FIELDS)
}

const fn is_fields(argument: &[u8]) -> bool {
    argument.eq_ignore_ascii_case(b"fields")
}

fn unknown_argument(argument: &[u8]) -> CommandError {
    format!("ERR unknown argument: {}", display_bytes(argument)).into()
}
