//! The commands that set, read and remove the TTLs of a hash's fields, and `HGETDEL`.
//!
//! A small hash is stored as a JSON object, which cannot hold TTLs. `update_with_ttls` therefore
//! converts the hash to a collection if a field will get a TTL, and `NewTtls` tells it which fields
//! may get one. `read` takes one closure for a JSON object and one for a collection, in that order.
//!
//! `update` and `store` edit a hash without giving any field a TTL. Their third argument lists the
//! names and values that the command may add, so it is `&[]` if the hash cannot grow.

use bytes::Bytes;
use kvstore_service::{FieldExpiry, FieldTtl, MemberUse, Permission};

use super::{
    expiry::TimeUnit,
    field_options::{
        AccessArguments, ExpireArguments, FieldAccess, SetCondition, TtlChange, parse_fields,
    },
    hash_access::{HashEditor, NewTtls, document_expiry, read, store, update, update_with_ttls},
    hashes::{count_where, set_fields, values},
};
use crate::{
    error::CommandError,
    handler::{
        arguments::split,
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

/// Estimates the extra work of changing TTLs, in the *steps* that measure a transaction's work. A
/// command normally counts one step for every four arguments. A change of a TTL removes a field and
/// inserts it elsewhere, so this returns the same amount again.
pub(super) const fn move_steps(arguments: &[Bytes]) -> usize {
    arguments.len() / 4
}

/// Implements `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT` and `HPEXPIREAT`.
pub(super) fn hexpire(
    context: &mut CommandContext<'_>,
    command: &str,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, ExpireArguments { deadline, condition, fields }) =
        parse(context, arguments, |context, rest| {
            ExpireArguments::parse(context, command, unit, rest)
        })?;
    let change = TtlChange::until(context, deadline);

    // A hash that is a JSON object must become a collection before a field can get a TTL. None of
    // its fields has a TTL yet, so the condition has the same result for all of them.
    let may_add_ttl = change.sets_deadline() && condition.allows(FieldExpiry::Never, deadline);
    let expiring = if may_add_ttl { fields } else { &[] };
    update_with_ttls(context, name, NewTtls::IfPresent(expiring), |hash| {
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
pub(super) fn httl(
    context: &mut CommandContext<'_>,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, fields) = parse(context, arguments, |_, rest| parse_fields(rest))?;
    let now_ms = context.now_ms();

    let expiries = expiries(context, name, fields.as_chunks::<1>().0)?;
    let replies = expiries.into_iter().map(|expiry| match expiry {
        FieldExpiry::At(deadline) => unit.express(deadline, now_ms).into(),
        FieldExpiry::Never => NO_TTL,
        _ => NO_FIELD,
    });
    Ok(Reply::Array(replies.collect()))
}

pub(super) fn hpersist(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, fields) = parse(context, arguments, |_, rest| parse_fields(rest))?;

    update(context, name, &[], |hash| {
        edit_each(hash, fields, |hash, field| match hash.expiry(field)? {
            FieldExpiry::At(_) => hash.set_ttl(field, FieldTtl::Persist).map(|()| CHANGED),
            FieldExpiry::Never => Ok(NO_TTL),
            _ => Ok(NO_FIELD),
        })
    })
}

pub(super) fn hsetex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    // Unlike the other commands, this one checks its arguments before the key's type.
    context.view.check_field_ttls()?;
    let ([name], rest) = split(arguments)?;
    let AccessArguments { change, condition, fields: added } =
        AccessArguments::parse(context, FieldAccess::Set, rest)?;
    let pairs = added.as_chunks().0;

    if let Some(condition) = condition {
        check_write_permission(context, name)?;
        // The condition requires either that all fields exist or that none does.
        let must_exist = condition == SetCondition::AllExist;
        if expiries(context, name, pairs)?.iter().any(|expiry| expiry.exists() != must_exist) {
            return Ok(false.into());
        }
    }

    // A deadline in the future needs a collection. Keeping or removing TTLs does not, and a
    // deadline that has passed deletes the fields.
    match change {
        TtlChange::Set(ttl @ FieldTtl::Until(_)) => {
            update_with_ttls(context, name, NewTtls::Certain, |hash| set_fields(hash, pairs, ttl))
        }
        TtlChange::Set(ttl) => store(context, name, added, |hash| set_fields(hash, pairs, ttl)),
        TtlChange::Delete => update(context, name, &[], |hash| {
            count_where(hash, pairs, |hash, [field, _]| hash.remove(field))
        }),
    }?;
    Ok(true.into())
}

pub(super) fn hgetex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, parsed) = parse(context, arguments, |context, rest| {
        AccessArguments::parse(context, FieldAccess::Get, rest)
    })?;
    get_and_change(context, name, parsed.fields, parsed.change)
}

pub(super) fn hgetdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, fields) = parse(context, arguments, |_, rest| parse_fields(rest))?;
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
    check_write_permission(context, name)?;
    let reply = values(context, name, fields)?;
    if change == TtlChange::Set(FieldTtl::Keep) {
        return Ok(reply);
    }
    let Reply::Array(replies) = reply else { return Ok(reply) };
    let mut replies = replies.into_iter();

    let expiring = if change.sets_deadline() { fields } else { &[] };
    update_with_ttls(context, name, NewTtls::IfPresent(expiring), |hash| {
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

/// Checks that field TTLs are enabled, and returns the key's name and the parsed arguments after
/// it. As in Redis, a key of the wrong type takes precedence over an error in those arguments.
fn parse<'a, T>(
    context: &mut CommandContext<'_>,
    arguments: &'a [Bytes],
    parse_rest: impl FnOnce(&CommandContext<'_>, &'a [Bytes]) -> Result<T, CommandError>,
) -> Result<(&'a Bytes, T), CommandError> {
    context.view.check_field_ttls()?;
    let ([name], rest) = split(arguments)?;

    let parsed = parse_rest(context, rest);
    if parsed.is_err() {
        // The read has no result, but it fails if the key holds another type.
        read(context, name, |_, _| Ok(()), |_, _| Ok(()))?;
    }
    Ok((name, parsed?))
}

/// A command that may write needs the permission even if it changes nothing.
fn check_write_permission(context: &CommandContext<'_>, name: &[u8]) -> Result<(), CommandError> {
    let key = context.key(name)?;
    Ok(context.view.caller().check_key(Permission::Write, &key)?)
}

/// Returns the expiry of the field that each item starts with. An item is either a field with its
/// value or a field alone, which `as_chunks::<1>` wraps in an array.
fn expiries<const N: usize>(
    context: &mut CommandContext<'_>,
    name: &[u8],
    items: &[[Bytes; N]],
) -> Result<Vec<FieldExpiry>, CommandError> {
    let fields: Vec<&Bytes> = items.iter().filter_map(|item| item.first()).collect();
    read(
        context,
        name,
        |hash, _| Ok(fields.iter().map(|field| document_expiry(hash, field)).collect()),
        |context, hash| {
            let expiries = fields.iter().enumerate().map(|(index, field)| {
                context.check_deadline()?;
                hash.prefetch(context.view, (&fields, index), |field| (field, MemberUse::Lookup))?;
                Ok(hash.field_expiry(context.view, field)?)
            });
            expiries.collect()
        },
    )
}

/// Returns an array with the reply of `edit` for each field.
fn edit_each(
    hash: &mut HashEditor<'_>,
    fields: &[Bytes],
    mut edit: impl FnMut(&mut HashEditor<'_>, &[u8]) -> CommandResult,
) -> CommandResult {
    let mut replies = Vec::with_capacity(fields.len());
    for (index, field) in fields.iter().enumerate() {
        hash.prefetch(fields.as_chunks::<1>().0, index)?;
        replies.push(edit(hash, field)?);
    }
    Ok(Reply::Array(replies))
}
