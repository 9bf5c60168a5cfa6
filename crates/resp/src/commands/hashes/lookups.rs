//! The commands that read single fields of a hash, or its length.

use bytes::Bytes;
use kvstore_structures::{FieldExpiry, Hash, MemberUse};

use super::open;
use crate::{
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn hget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    let hash = open(context, name)?;
    value(context, &hash, field)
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
    let hash = open(context, name)?;
    let replies = fields.iter().enumerate().map(|(index, field)| {
        context.check_deadline()?;
        hash.prefetch(context.view, (fields.as_chunks::<1>().0, index), MemberUse::Read)?;
        value(context, &hash, field)
    });
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

fn value(context: &mut CommandContext<'_>, hash: &Hash, field: &[u8]) -> CommandResult {
    let reply = Reply::from(hash.get(context.view, field)?);
    context.charge(reply.memory_bytes())?;
    Ok(reply)
}

/// Returns the expiry of the field that each item starts with. An item is either a field with its
/// value or a field alone, which `as_chunks::<1>` wraps in an array.
pub(super) fn expiries<const N: usize>(
    context: &mut CommandContext<'_>,
    name: &[u8],
    items: &[[Bytes; N]],
) -> Result<Vec<FieldExpiry>, CommandError> {
    let hash = open(context, name)?;
    let fields = items.iter().filter_map(|item| item.first());
    let expiries = fields.enumerate().map(|(index, field)| {
        context.check_deadline()?;
        hash.prefetch(context.view, (items, index), MemberUse::Lookup)?;
        Ok(hash.expiry(context.view, field)?)
    });
    expiries.collect()
}

pub(crate) fn hexists(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    Ok(open(context, name)?.expiry(context.view, field)?.exists().into())
}

pub(crate) fn hlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    Ok(open(context, name)?.field_count(context.view)?.into())
}

pub(crate) fn hstrlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    Ok(Reply::count(open(context, name)?.value_len(context.view, field)?))
}
