//! `HSETEX`, `HGETEX` and `HGETDEL`, which combine an access to fields with a change of their TTLs.

use bytes::Bytes;
use kvstore_structures::{EditScope, FieldTtl};

use super::arguments::{
    NO_FIELDS, REPEATED_FIELDS, TtlChange, parse_call, parse_fields, take_counted, unknown_argument,
};
use crate::{
    commands::{
        hashes::{
            lookups::{expiries, values},
            writes::{NOTHING_ADDED, check_writable, edit_each, edit_hash, set_fields},
        },
        options::expire_time::{EX, EXAT, PX, PXAT, TimeUnit},
    },
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn hsetex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    // Unlike the other commands, this one checks its arguments before the key's type.
    let ([name], rest) = split(arguments)?;
    let AccessArguments { change, condition, fields: added } =
        AccessArguments::parse(context, FieldAccess::Set, rest)?;
    let pairs = added.as_chunks().0;

    if let Some(condition) = condition {
        // The permission is needed even if the condition prevents the write.
        check_writable(context, name)?;

        // The condition requires either that all fields exist or that none does.
        let must_exist = condition == SetCondition::AllExist;
        if expiries(context, name, pairs)?.iter().any(|expiry| expiry.exists() != must_exist) {
            return Ok(false.into());
        }
    }

    let applied = match change {
        TtlChange::Set(ttl) => set_fields(context, name, pairs, ttl),
        // A deadline that has passed deletes the fields.
        TtlChange::Delete => edit_hash(context, name, NOTHING_ADDED, |hash| {
            Ok(Reply::count(hash.count_where(pairs, |hash, [field, _]| hash.remove(field))?))
        }),
    };
    applied.map(|_count| true.into())
}

pub(crate) fn hgetex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, parsed) = parse_call(context, arguments, |context, rest| {
        AccessArguments::parse(context, FieldAccess::Get, rest)
    })?;
    get_and_change(context, name, parsed.fields, parsed.change)
}

pub(crate) fn hgetdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, fields) = parse_call(context, arguments, |_, rest| parse_fields(rest))?;
    get_and_change(context, name, fields, TtlChange::Delete)
}

/// Returns the values of fields and changes their TTLs. The reply is built first, because it may
/// turn out to be too large.
fn get_and_change(
    context: &mut CommandContext<'_>,
    name: &[u8],
    fields: &[Bytes],
    change: TtlChange,
) -> CommandResult {
    // The permission is needed even if the command changes nothing.
    check_writable(context, name)?;

    let reply = values(context, name, fields)?;
    if change == TtlChange::Set(FieldTtl::Keep) {
        return Ok(reply);
    }
    let Reply::Array(replies) = reply else { return Ok(reply) };
    let mut replies = replies.into_iter();

    let expiring = if change.sets_deadline() { fields } else { &[] };
    edit_hash(context, name, EditScope::Expires(expiring), |hash| {
        edit_each(hash, fields, |hash, field| {
            let value = replies.next().unwrap_or(Reply::Null);
            match change {
                TtlChange::Set(ttl) => hash.set_ttl(field, ttl).map(|()| value),
                // A field that is listed twice is missing the second time.
                TtlChange::Delete => Ok(if hash.remove(field)? { value } else { Reply::Null }),
            }
        })
    })
}

/// The arguments of `HGETEX` or `HSETEX` after the key. The options may come before or after the
/// list that starts with `FIELDS`.
struct AccessArguments<'a> {
    change: TtlChange,
    condition: Option<SetCondition>,
    /// For `HSETEX`, each field is followed by its value.
    fields: &'a [Bytes],
}

/// The condition under which `HSETEX` sets its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetCondition {
    NoneExists,
    AllExist,
}

/// The two commands that combine an access to fields with a change of their TTLs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldAccess {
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
    fn parse(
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
