//! Parses the arguments of `HGETEX` and `HSETEX`, with the error messages of Redis 8. The options
//! may come before or after the list that starts with `FIELDS`.

use bytes::Bytes;
use kvstore_service::FieldTtl;

use super::arguments::{NO_FIELDS, REPEATED_FIELDS, TtlChange, take_counted, unknown_argument};
use crate::{
    commands::options::expire_time::{EX, EXAT, PX, PXAT, TimeUnit},
    error::CommandError,
    handler::{arguments::keyword, command::CommandContext},
};

/// The arguments of `HGETEX` or `HSETEX` after the key.
pub(super) struct AccessArguments<'a> {
    pub(super) change: TtlChange,
    pub(crate) condition: Option<SetCondition>,
    /// For `HSETEX`, each field is followed by its value.
    pub(crate) fields: &'a [Bytes],
}

/// The condition under which `HSETEX` sets its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetCondition {
    NoneExists,
    AllExist,
}

/// The two commands that combine an access to fields with a change of their TTLs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldAccess {
    Get,
    Set,
}

/// An option of `HGETEX` or `HSETEX`.
enum AccessOption {
    Fields,
    /// A time follows.
    Expire(TimeUnit),
    Ttl(FieldTtl),
    Condition(SetCondition),
}

impl<'a> AccessArguments<'a> {
    pub(crate) fn parse(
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
