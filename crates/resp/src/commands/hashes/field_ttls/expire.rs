//! The commands that set, read and remove the TTLs of a hash's fields.
//!
//! A small hash is stored as a JSON object, which cannot hold TTLs. `update_with_ttls` converts it
//! to a collection if `NewTtls` says that a field will get one. `read` takes one closure for a JSON
//! object and one for a collection.

use bytes::Bytes;
use kvstore_service::{FieldExpiry, FieldTtl, MemberUse};

use super::{
    arguments::{TtlChange, parse_fields},
    expire_options::ExpireArguments,
};
use crate::{
    commands::{
        hashes::{
            access::{NOTHING_ADDED, NewTtls, update, update_with_ttls},
            editor::{HashEditor, document_expiry},
            reader::read,
        },
        options::expire_time::TimeUnit,
    },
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
pub(crate) fn httl(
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

pub(crate) fn hpersist(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, fields) = parse(context, arguments, |_, rest| parse_fields(rest))?;

    update(context, name, NOTHING_ADDED, |hash| {
        edit_each(hash, fields, |hash, field| match hash.expiry(field)? {
            FieldExpiry::At(_) => hash.set_ttl(field, FieldTtl::Persist).map(|()| CHANGED),
            FieldExpiry::Never => Ok(NO_TTL),
            _ => Ok(NO_FIELD),
        })
    })
}

/// Checks that field TTLs are enabled, and returns the key's name and the parsed arguments after
/// it. As in Redis, a key of the wrong type takes precedence over an error in those arguments.
pub(crate) fn parse<'a, T>(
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

/// Returns the expiry of the field that each item starts with. An item is either a field with its
/// value or a field alone, which `as_chunks::<1>` wraps in an array.
pub(super) fn expiries<const N: usize>(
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
pub(super) fn edit_each(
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
