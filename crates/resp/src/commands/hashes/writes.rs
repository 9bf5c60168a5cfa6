//! The commands that change the fields of a hash, except those for field TTLs.
//!
//! The third argument of `update` and `store` lists the strings that the command may add, which
//! bound the growth of the hash. All arguments of the command are a safe upper bound. `store` is
//! for commands that are sure to add those strings.

use bytes::Bytes;
use kvstore_service::FieldTtl;

use super::{
    access::{NOTHING_ADDED, store, update},
    editor::HashEditor,
};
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

pub(crate) fn hset(
    context: &mut CommandContext<'_>,
    command: &str,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], added) = split(arguments)?;
    let fields = pairs(command, added)?;

    store(context, name, added, |hash| set_fields(hash, fields, FieldTtl::Persist))
}

/// Sets fields to values, and counts the new fields.
pub(super) fn set_fields(
    hash: &mut HashEditor<'_>,
    pairs: &[[Bytes; 2]],
    ttl: FieldTtl,
) -> CommandResult {
    count_where(hash, pairs, |hash, [field, value]| hash.set(field, value, ttl))
}

/// Edits the field that each item starts with, and counts the edits that return `true`.
pub(super) fn count_where<const N: usize>(
    hash: &mut HashEditor<'_>,
    items: &[[Bytes; N]],
    edit: impl Fn(&mut HashEditor<'_>, &[Bytes; N]) -> Result<bool, CommandError>,
) -> CommandResult {
    let mut count = 0;
    for (index, item) in items.iter().enumerate() {
        hash.prefetch(items, index)?;
        let is_counted = edit(hash, item)?;
        if is_counted {
            count += 1;
        }
    }

    Ok(Reply::count(count))
}

pub(crate) fn hsetnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, value], _) = split(arguments)?;
    update(context, name, arguments, |hash| {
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
    update(context, name, NOTHING_ADDED, |hash| {
        count_where(hash, fields, |hash, [field]| hash.remove(field))
    })
}

pub(crate) fn hincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = parse_integer(delta)?;

    update(context, name, arguments, |hash| {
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

    update(context, name, arguments, |hash| {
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
