//! `HEXPIRE`, `HTTL`, `HPERSIST` and their variants, which set, read and remove the TTLs of fields.

use bytes::Bytes;
use kvstore_structures::{EditScope, FieldDeadline, FieldExpiry, FieldTtl};

use super::arguments::{
    NO_FIELDS, REPEATED_FIELDS, TtlChange, is_fields, parse_call, parse_fields, take_counted,
    unknown_argument,
};
use crate::{
    commands::{
        hashes::{
            lookups::expiries,
            writes::{NOTHING_ADDED, edit_each, edit_hash},
        },
        options::expire_time::TimeUnit,
    },
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

// The replies for a single field.
const NO_FIELD: Reply = Reply::Integer(-2);
const NO_TTL: Reply = Reply::Integer(-1);
const CONDITION_NOT_MET: Reply = Reply::Integer(0);
const CHANGED: Reply = Reply::Integer(1);
const DELETED: Reply = Reply::Integer(2);

/// Estimates the extra work of changing TTLs. A command normally counts one step for every four
/// arguments. A change of a TTL removes a field and inserts it elsewhere, so this returns the same
/// amount again.
pub(crate) const fn move_steps(arguments: &[Bytes]) -> usize {
    arguments.len() / 4
}

/// Implements `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT` and `HPEXPIREAT`.
pub(crate) fn hexpire(
    context: &mut CommandContext<'_>,
    command: &str,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, ExpireArguments { deadline, condition, fields }) =
        parse_call(context, arguments, |context, rest| {
            ExpireArguments::parse(context, command, unit, rest)
        })?;
    let change = TtlChange::until(context, deadline);

    // A document must become a collection before a field can get a TTL. None of its fields has a
    // TTL yet, so the condition has the same result for all of them.
    let may_add_ttl = change.sets_deadline() && condition.allows(FieldExpiry::Never, deadline);
    let expiring = if may_add_ttl { fields } else { &[] };
    edit_hash(context, name, EditScope::Expires(expiring), |hash| {
        edit_each(hash, fields, |hash, field| {
            let current = hash.expiry(field)?;
            if !current.exists() {
                return Ok(NO_FIELD);
            }
            if !condition.allows(current, deadline) {
                return Ok(CONDITION_NOT_MET);
            }

            match change {
                TtlChange::Set(ttl) => hash.set_ttl(field, ttl).map(|()| CHANGED),
                TtlChange::Delete => hash.remove(field).map(|_| DELETED),
            }
        })
    })
}

/// Implements `HTTL`, `HPTTL`, `HEXPIRETIME` and `HPEXPIRETIME`.
pub(crate) fn httl(
    context: &mut CommandContext<'_>,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, fields) = parse_call(context, arguments, |_, rest| parse_fields(rest))?;
    let now_ms = context.now_ms();

    let expiries = expiries(context, name, fields.as_chunks::<1>().0)?;
    let replies = expiries.into_iter().map(|expiry| match expiry {
        FieldExpiry::At(deadline) => unit.express(deadline, now_ms).into(),
        FieldExpiry::Never => NO_TTL,
        FieldExpiry::NoField => NO_FIELD,
    });
    Ok(Reply::Array(replies.collect()))
}

pub(crate) fn hpersist(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, fields) = parse_call(context, arguments, |_, rest| parse_fields(rest))?;

    edit_hash(context, name, NOTHING_ADDED, |hash| {
        edit_each(hash, fields, |hash, field| match hash.expiry(field)? {
            FieldExpiry::At(_) => hash.set_ttl(field, FieldTtl::Persist).map(|()| CHANGED),
            FieldExpiry::Never => Ok(NO_TTL),
            FieldExpiry::NoField => Ok(NO_FIELD),
        })
    })
}

/// The arguments of `HEXPIRE` and its variants after the key. The condition may come before or
/// after the list that starts with `FIELDS`.
struct ExpireArguments<'a> {
    deadline: FieldDeadline,
    condition: ExpireCondition,
    fields: &'a [Bytes],
}

impl<'a> ExpireArguments<'a> {
    fn parse(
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

/// The condition under which `HEXPIRE` changes a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpireCondition {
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
    fn allows(self, current: FieldExpiry, new: FieldDeadline) -> bool {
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
