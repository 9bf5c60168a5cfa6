//! The hash commands, except those for field TTLs. A hash is stored either as a JSON object or as a
//! collection, so `read` takes one closure for each of these forms, in that order. The first
//! closure also receives a `builder`, which turns the object's fields and values into replies.
//!
//! `update` and `store` take one closure for both forms. Their third argument lists the strings
//! that the command may add, which bound the growth of a JSON object. Passing all arguments of the
//! command gives a safe upper bound. `store` is for commands that are sure to add those strings.

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::{Collection, FieldTtl, MemberUse};
use kvstore_types::CollectionKind;

use super::{
    collections::{self, Direction::Forward},
    hash_access::{HashEditor, read, store, update},
    scan::{self, ScanOptions, ScanTarget},
    strings::pairs,
};
use crate::{
    error::{CommandError, NOT_FINITE, NOT_FLOAT, OVERFLOW},
    handler::{
        arguments::{parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::{
        numbers::{Float, integer},
        reply::Reply,
    },
};

// The selections of columns. A field's name is column 0, and its value is column 1.
const NAMES: Range<usize> = 0..1;
const VALUES: Range<usize> = 1..2;
const NAMES_AND_VALUES: Range<usize> = 0..2;

fn collection_value(
    context: &mut CommandContext<'_>,
    hash: &Collection,
    field: &[u8],
) -> CommandResult {
    let value = hash.field(context.view, field)?;
    context.charge(size_of::<Reply>() + value.as_ref().map_or(0, Bytes::len))?;
    Ok(value.map(collections::detached).into())
}

/// Returns the selected columns of every field that has not expired.
fn collection_columns(
    context: &mut CommandContext<'_>,
    hash: &Collection,
    columns: Range<usize>,
) -> Result<Vec<Reply>, CommandError> {
    // The expired fields occupy one range of positions (ranks), so the reply consists of the fields
    // before and after that range.
    let expired = hash.expired_ranks(context.view)?;
    if expired.is_empty() {
        return columns_of_ranks(context, hash, 0..hash.len(), &columns);
    }

    let mut replies = columns_of_ranks(context, hash, 0..expired.start, &columns)?;
    replies.extend(columns_of_ranks(context, hash, expired.end..hash.len(), &columns)?);
    Ok(replies)
}

fn columns_of_ranks(
    context: &mut CommandContext<'_>,
    hash: &Collection,
    ranks: Range<u64>,
    columns: &Range<usize>,
) -> Result<Vec<Reply>, CommandError> {
    // A slice would keep its whole page in memory, or the column that the reply omits. Only an
    // element of an inline hash has its own buffer, which a reply with both columns can share.
    let needs_copy = hash.paged_bytes().is_some() || *columns != NAMES_AND_VALUES;

    collections::replies_while(context, hash, ranks, Forward, |element, replies| {
        for string in element.fields().take(columns.end).skip(columns.start) {
            replies.push(Reply::Bulk(if needs_copy {
                collections::detached(string)
            } else {
                string
            }));
        }
        Ok(true)
    })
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

pub(super) fn hset(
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

pub(super) fn hsetnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, value], _) = split(arguments)?;
    update(context, name, arguments, |hash| {
        if hash.get(field)?.is_some() {
            return Ok(false.into());
        }
        Ok(hash.set(field, value, FieldTtl::Persist)?.into())
    })
}

pub(super) fn hget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.reply(hash.get(field)),
        |context, hash| collection_value(context, hash, field),
    )
}

pub(super) fn hmget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    values(context, name, fields)
}

/// Returns an array with the value of each field.
pub(super) fn values(
    context: &mut CommandContext<'_>,
    name: &[u8],
    fields: &[Bytes],
) -> CommandResult {
    read(
        context,
        name,
        |hash, builder| {
            let values = fields.iter().map(|field| builder.reply(hash.get(field)));
            values.collect::<Result<_, _>>().map(Reply::Array)
        },
        |context, hash| {
            collections::read_members(context, hash, (fields, MemberUse::Read), collection_value)
        },
    )
}

pub(super) fn hgetall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().flatten()).map(Reply::Map),
        |context, hash| collection_columns(context, hash, NAMES_AND_VALUES).map(Reply::Map),
    )
}

pub(super) fn hkeys(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().map(|[field, _]| field)).map(Reply::Array),
        |context, hash| collection_columns(context, hash, NAMES).map(Reply::Array),
    )
}

pub(super) fn hvals(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().map(|[_, value]| value)).map(Reply::Array),
        |context, hash| collection_columns(context, hash, VALUES).map(Reply::Array),
    )
}

pub(super) fn hdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    // `count_where` takes each item as an array, which here holds only the field.
    let (fields, _) = fields.as_chunks::<1>();
    let nothing_added = &[];
    update(context, name, nothing_added, |hash| {
        count_where(hash, fields, |hash, [field]| hash.remove(field))
    })
}

pub(super) fn hexists(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, _| Ok(hash.get(field).is_some().into()),
        |context, hash| Ok(hash.field_expiry(context.view, field)?.exists().into()),
    )
}

pub(super) fn hlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, _| Ok(Reply::count(hash.len())),
        |context, hash| Ok(hash.field_count(context.view)?.into()),
    )
}

pub(super) fn hstrlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, _| Ok(Reply::count(hash.get(field).map_or(0, |value| value.bytes().len()))),
        |context, hash| {
            Ok(Reply::count(hash.field(context.view, field)?.map_or(0, |value| value.len())))
        },
    )
}

pub(super) fn hincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = parse_integer(delta)?;

    update(context, name, arguments, |hash| {
        let number = hash.get(field)?.map_or(Some(0), |value| integer(&value));
        let number = number.ok_or(CommandError::text("ERR hash value is not an integer"))?;
        let sum = number.checked_add(delta).ok_or(OVERFLOW)?;

        hash.set_number(field, &sum.to_string())?;
        Ok(Reply::Integer(sum))
    })
}

pub(super) fn hincrbyfloat(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = Float::parse(delta).ok_or(NOT_FLOAT)?;
    if !delta.is_finite() {
        return Err(CommandError::text("ERR value is NaN or Infinity"));
    }

    update(context, name, arguments, |hash| {
        let number = hash.get(field)?.map_or(Some(Float::ZERO), |value| Float::parse(&value));
        let number = number.ok_or(CommandError::text("ERR hash value is not a float"))?;
        let sum = number.plus(delta).ok_or(NOT_FINITE)?;

        hash.set_number(field, &sum)?;
        Ok(Reply::bulk(sum))
    })
}

/// Returns all fields of a JSON object in the first page, as Redis does for small hashes.
pub(super) fn hscan(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, cursor], options) = split(arguments)?;
    scan::parse_cursor(cursor)?;

    read(
        context,
        name,
        |hash, builder| {
            // As in Redis, the scan of a missing key ignores its options, even if they are invalid.
            let options = if hash.len() == 0 { &[] } else { options };
            let options = ScanOptions::parse(options, ScanTarget::Fields)?;

            let mut found = Vec::new();
            for [field, value] in hash.pairs() {
                let deadline = builder.context.deadline;
                if options.pattern.matches_with_deadline(&field.bytes(), deadline)? {
                    found.push(builder.reply(Some(field))?);
                    if options.has_values {
                        found.push(builder.reply(Some(value))?);
                    }
                }
            }

            Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(found)]))
        },
        |context, _| collections::scan(context, CollectionKind::Hash, arguments),
    )
}

pub(super) fn hrandfield(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let sample = collections::RandomSample::parse(options, "withvalues")?;

    read(
        context,
        name,
        |hash, builder| {
            let pairs: Vec<_> = hash.pairs().collect();
            let ranks = sample.ranks(builder.context, pairs.len() as u64)?;
            let chosen = ranks.into_iter().filter_map(|rank| pairs.get(rank as usize));
            let elements = chosen.flat_map(|pair| pair.iter().copied().take(sample.columns));
            Ok(sample.reply(builder.replies(elements)?))
        },
        |context, hash| {
            sample.read(context, hash, |element| {
                Vec::from_iter(element.fields().map(collections::detached).map(Reply::Bulk))
            })
        },
    )
}
