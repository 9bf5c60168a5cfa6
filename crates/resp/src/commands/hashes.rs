//! The hash commands. Each one either fails before it changes anything or succeeds, so they run
//! without a savepoint.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_types::limits::INLINE_VALUE_BYTES_MAX;

use super::{scan, strings::pairs};
use crate::{
    command::{CommandContext, CommandResult, parse_integer, split},
    error::{CommandError, NOT_FINITE, NOT_FLOAT, OVERFLOW, SYNTAX},
    hash::{HashElement, RedisHash},
    numbers::{Float, integer},
    reply::Reply,
};

/// The maximum length in bytes of the number that `HINCRBY` or `HINCRBYFLOAT` can store.
const NUMBER_BYTES_MAX: usize = 330;

/// Builds the replies of a command that reads a hash, and charges their memory to the reply budget.
struct HashReplyBuilder<'a, 'b> {
    context: &'a mut CommandContext<'b>,
    /// Whether replies may be slices of the stored value. A large value keeps its memory
    /// reservation for as long as a slice of it exists. A small value has no reservation, so its
    /// elements are copied.
    can_slice: bool,
}

impl HashReplyBuilder<'_, '_> {
    fn reply(&mut self, element: Option<HashElement<'_>>) -> CommandResult {
        self.context.check_deadline()?;
        let Some(element) = element else {
            return self.context.charge(size_of::<Reply>()).map(|()| Reply::Null);
        };
        match element.bytes() {
            Cow::Borrowed(bytes) if self.can_slice => self
                .context
                .charge(size_of::<Reply>())
                .map(|()| Reply::Bulk(element.buffer().slice_ref(bytes))),
            bytes => self
                .context
                .charge(size_of::<Reply>() + bytes.len())
                .map(|()| Reply::bulk(bytes.into_owned())),
        }
    }

    fn replies<'e>(
        &mut self,
        elements: impl Iterator<Item = HashElement<'e>>,
    ) -> Result<Vec<Reply>, CommandError> {
        elements.map(|element| self.reply(Some(element))).collect()
    }
}

fn read(
    context: &mut CommandContext<'_>,
    name: &[u8],
    command: impl FnOnce(&RedisHash, &mut HashReplyBuilder<'_, '_>) -> CommandResult,
) -> CommandResult {
    let key = context.key(name)?;
    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    let result = command(
        &cached.hash,
        &mut HashReplyBuilder { context, can_slice: cached.stored_bytes > INLINE_VALUE_BYTES_MAX },
    );
    context.state.hashes.put_back(key, cached);
    result
}

/// Modifies a hash. `added` contains the field names and values that the command may store.
fn update(
    context: &mut CommandContext<'_>,
    name: &[u8],
    added: &[Bytes],
    command: impl FnOnce(&mut RedisHash) -> CommandResult,
) -> CommandResult {
    // A byte needs up to six bytes in JSON, and each string needs quotes and a separator.
    let growth_bytes =
        added.iter().map(|bytes| bytes.len() * 6 + 3).sum::<usize>() + NUMBER_BYTES_MAX;
    let (key, node) = (context.key(name)?, context.node);
    context.state.hashes.update(
        (context.view, &node.reply_budget),
        key,
        (growth_bytes, node.service.limits().value_bytes_max),
        command,
    )
}

pub(super) fn hset(
    context: &mut CommandContext<'_>,
    command: &str,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], added) = split(arguments)?;
    let fields = pairs(command, added)?;
    update(context, name, added, |hash| {
        Ok(Reply::count(fields.iter().filter(|[field, value]| hash.set(field, value)).count()))
    })
}

pub(super) fn hsetnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, value], _) = split(arguments)?;
    update(context, name, arguments, |hash| {
        Ok((hash.get(field).is_none() && hash.set(field, value)).into())
    })
}

pub(super) fn hget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(context, name, |hash, builder| builder.reply(hash.get(field)))
}

pub(super) fn hmget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    read(context, name, |hash, builder| {
        fields
            .iter()
            .map(|field| builder.reply(hash.get(field)))
            .collect::<Result<_, _>>()
            .map(Reply::Array)
    })
}

pub(super) fn hgetall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(context, name, |hash, builder| builder.replies(hash.pairs().flatten()).map(Reply::Map))
}

pub(super) fn hkeys(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(context, name, |hash, builder| {
        builder.replies(hash.pairs().map(|[field, _]| field)).map(Reply::Array)
    })
}

pub(super) fn hvals(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(context, name, |hash, builder| {
        builder.replies(hash.pairs().map(|[_, value]| value)).map(Reply::Array)
    })
}

pub(super) fn hdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    update(context, name, &[], |hash| {
        Ok(Reply::count(fields.iter().filter(|field| hash.remove(field)).count()))
    })
}

pub(super) fn hexists(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(context, name, |hash, _| Ok(hash.get(field).is_some().into()))
}

pub(super) fn hlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(context, name, |hash, _| Ok(Reply::count(hash.len())))
}

pub(super) fn hstrlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(context, name, |hash, _| {
        Ok(Reply::count(hash.get(field).map_or(0, |value| value.bytes().len())))
    })
}

pub(super) fn hincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = parse_integer(delta)?;
    update(context, name, arguments, |hash| {
        let number = hash.get(field).map_or(Some(0), |value| integer(&value.bytes()));
        let sum = number
            .ok_or(CommandError::text("ERR hash value is not an integer"))?
            .checked_add(delta)
            .ok_or(OVERFLOW)?;
        hash.set_number(field, &sum.to_string());
        Ok(Reply::Integer(sum))
    })
}

pub(super) fn hincrbyfloat(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = Some(Float::parse(delta).ok_or(NOT_FLOAT)?)
        .filter(|delta| delta.is_finite())
        .ok_or(CommandError::text("ERR value is NaN or Infinity"))?;
    update(context, name, arguments, |hash| {
        let number =
            hash.get(field).map_or(Some(Float::ZERO), |value| Float::parse(&value.bytes()));
        let sum = number
            .ok_or(CommandError::text("ERR hash value is not a float"))?
            .plus(delta)
            .ok_or(NOT_FINITE)?;
        hash.set_number(field, &sum);
        Ok(Reply::bulk(sum))
    })
}

/// Returns all fields in the first page, as Redis does for small hashes.
pub(super) fn hscan(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, cursor], options) = split(arguments)?;
    scan::parse_cursor(cursor)?;
    read(context, name, |hash, builder| {
        let options = scan::ScanOptions::parse(if hash.len() == 0 { &[] } else { options })?;
        if options.type_name.is_some() {
            return Err(SYNTAX);
        }
        let mut found = Vec::new();
        for [field, value] in hash.pairs() {
            if options.pattern.matches_with_deadline(&field.bytes(), builder.context.deadline)? {
                found.extend([builder.reply(Some(field))?, builder.reply(Some(value))?]);
            }
        }
        Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(found)]))
    })
}
