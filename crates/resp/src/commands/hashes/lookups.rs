//! The commands that read single fields of a hash, or its length.

use bytes::Bytes;
use kvstore_service::{Collection, MemberUse};

use super::reader::read;
use crate::{
    commands::collections::{range_replies::detached, read_members},
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn hget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.reply(hash.get(field)),
        |context, hash| collection_value(context, hash, field),
    )
}

pub(crate) fn hmget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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
        |context, hash| read_members(context, hash, fields, MemberUse::Read, collection_value),
    )
}

fn collection_value(
    context: &mut CommandContext<'_>,
    hash: &Collection,
    field: &[u8],
) -> CommandResult {
    let value = hash.field(context.view, field)?;
    context.charge(size_of::<Reply>() + value.as_ref().map_or(0, Bytes::len))?;
    // `detached` copies the value, so that the reply does not keep a whole page in memory.
    Ok(value.map(detached).into())
}

pub(crate) fn hexists(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, _| Ok(hash.get(field).is_some().into()),
        |context, hash| Ok(hash.field_expiry(context.view, field)?.exists().into()),
    )
}

pub(crate) fn hlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, _| Ok(Reply::count(hash.len())),
        |context, hash| Ok(hash.field_count(context.view)?.into()),
    )
}

pub(crate) fn hstrlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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
