//! The commands that change the fields of a hash. Those in `field_ttls/` use the same functions.

use bytes::Bytes;
use kvstore_structures::{EditScope, FieldTtl, Hash, HashEditor, Permission, ViewError};

use crate::{
    error::{CommandError, NOT_FINITE, NOT_FLOAT, OVERFLOW},
    handler::{
        arguments::{pairs, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::{
        numbers::{Float, integer},
        reply::Reply,
    },
};

/// The scope of a command that cannot make the hash larger.
pub(super) const NOTHING_ADDED: EditScope<'_> = EditScope::Stores(&[]);

pub(crate) fn hset(
    context: &mut CommandContext<'_>,
    command: &str,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], added) = split(arguments)?;
    set_fields(context, name, pairs(command, added)?, FieldTtl::Persist)
}

pub(crate) fn hsetnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, value], _) = split(arguments)?;
    edit_hash(context, name, EditScope::Stores(arguments), |hash| {
        if hash.get(field)?.is_some() {
            return Ok(false.into());
        }
        Ok(hash.set(field, value, FieldTtl::Persist)?.into())
    })
}

pub(crate) fn hdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    // `count_where` takes each item as an array, which here holds only the field.
    let (fields, _) = fields.as_chunks::<1>();
    edit_hash(context, name, NOTHING_ADDED, |hash| {
        Ok(Reply::count(hash.count_where(fields, |hash, [field]| hash.remove(field))?))
    })
}

pub(crate) fn hincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = parse_integer(delta)?;

    edit_hash(context, name, EditScope::Stores(arguments), |hash| {
        let number = match hash.get(field)? {
            Some(value) => {
                integer(&value).ok_or(CommandError::text("ERR hash value is not an integer"))?
            }
            None => 0,
        };
        let sum = number.checked_add(delta).ok_or(OVERFLOW)?;

        hash.set_number(field, &sum.to_string())?;
        Ok(Reply::Integer(sum))
    })
}

pub(crate) fn hincrbyfloat(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = Float::parse(delta).ok_or(NOT_FLOAT)?;
    if !delta.is_finite() {
        return Err(CommandError::text("ERR value is NaN or Infinity"));
    }

    edit_hash(context, name, EditScope::Stores(arguments), |hash| {
        let number = match hash.get(field)? {
            Some(value) => {
                Float::parse(&value).ok_or(CommandError::text("ERR hash value is not a float"))?
            }
            None => Float::ZERO,
        };
        let sum = number.plus(delta).ok_or(NOT_FINITE)?;

        hash.set_number(field, &sum)?;
        Ok(Reply::bulk(sum))
    })
}

/// Sets fields to values, and counts the new fields.
pub(super) fn set_fields(
    context: &mut CommandContext<'_>,
    name: &[u8],
    pairs: &[[Bytes; 2]],
    ttl: FieldTtl,
) -> CommandResult {
    let key = context.key(name)?;
    Ok(Reply::count(Hash::set_all(context.view, key, &context.node.reply_budget, pairs, ttl)?))
}

pub(super) fn edit_hash(
    context: &mut CommandContext<'_>,
    name: &[u8],
    scope: EditScope<'_>,
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let key = context.key(name)?;
    Hash::edit(context.view, key, &context.node.reply_budget, scope, command)
}

pub(super) fn check_writable(
    context: &CommandContext<'_>,
    name: &[u8],
) -> Result<(), CommandError> {
    Ok(context.view.caller().check_key(Permission::Write, &context.key(name)?)?)
}

/// Returns an array with the reply of `edit` for each field.
pub(super) fn edit_each(
    hash: &mut HashEditor<'_>,
    fields: &[Bytes],
    mut edit: impl FnMut(&mut HashEditor<'_>, &[u8]) -> Result<Reply, ViewError>,
) -> CommandResult {
    let mut replies = Vec::with_capacity(fields.len());
    hash.count_where(fields.as_chunks().0, |hash, [field]| {
        replies.push(edit(hash, field)?);
        Ok(true)
    })?;
    Ok(Reply::Array(replies))
}
