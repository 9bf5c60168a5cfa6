//! The commands that pop or move the elements at the ends of lists. The handler of a blocking
//! command makes one attempt, which its connection repeats.

use bytes::Bytes;
use kvstore_structures::Collection;
use kvstore_types::CollectionKind::List;

use super::{ListEnd, push_to};
use crate::{
    commands::{
        collections::{
            multi_pop::{MultiPop, PopMode},
            ranks::take,
            reply_limit::ReplyLimit,
            update,
        },
        options::{counts::parse_count, timeouts::parse_timeout},
    },
    error::{CommandError, SYNTAX},
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn pop(
    context: &mut CommandContext<'_>,
    end: ListEnd,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, count) = match arguments {
        [name] => (name, None),
        [name, count] => (name, Some(parse_count(count)?)),
        _ => return Err(CommandError::arity(if end == ListEnd::Left { "lpop" } else { "rpop" })),
    };

    update(context, name, List, |context, list| match count {
        None => Ok(pop_from(context, list, end, 1, ReplyLimit::NONE)?.pop().unwrap_or(Reply::Null)),
        Some(_) if !list.exists() => Ok(Reply::NullArray),
        Some(count) => pop_from(context, list, end, count, ReplyLimit::NONE).map(Reply::Array),
    })
}

/// Implements `BLPOP` and `BRPOP`.
pub(crate) fn blocking_pop(
    context: &mut CommandContext<'_>,
    end: ListEnd,
    arguments: &[Bytes],
) -> CommandResult {
    let (timeout, names) = arguments.split_last().ok_or(SYNTAX)?;
    parse_timeout(timeout)?;

    let Some((name, popped)) = pop_first(context, names, end, 1, ReplyLimit::NONE)? else {
        return Ok(Reply::NullArray);
    };
    Ok(Reply::Array([name].into_iter().chain(popped).collect()))
}

/// Implements `LMPOP` and `BLMPOP`.
pub(crate) fn multi_pop(
    context: &mut CommandContext<'_>,
    mode: PopMode,
    arguments: &[Bytes],
) -> CommandResult {
    let MultiPop { names, end, count } = MultiPop::parse(arguments, mode, ListEnd::parse)?;
    let limit = mode.reply_limit(context);

    let Some((name, popped)) = pop_first(context, names, end, count, limit)? else {
        return Ok(Reply::NullArray);
    };
    Ok(Reply::Array(vec![name, Reply::Array(popped)]))
}

/// Pops from the first list that is not empty, and returns its name and the elements.
fn pop_first(
    context: &mut CommandContext<'_>,
    names: &[Bytes],
    end: ListEnd,
    count: u64,
    limit: ReplyLimit,
) -> Result<Option<(Reply, Vec<Reply>)>, CommandError> {
    for name in names {
        let popped = update(context, name, List, |context, list| {
            pop_from(context, list, end, count, limit)
        })?;
        if !popped.is_empty() {
            return Ok(Some((Reply::Bulk(name.clone()), popped)));
        }
    }

    Ok(None)
}

fn pop_from(
    context: &mut CommandContext<'_>,
    list: &mut Collection,
    end: ListEnd,
    count: u64,
    mut limit: ReplyLimit,
) -> Result<Vec<Reply>, CommandError> {
    let direction = end.direction();
    let range = take(0..list.len(), count, direction);
    let popped = limit
        .read(context, list, range.clone(), direction, |element| [Reply::Bulk(element.payload)])?;

    // The limit may have ended the read early, and only the elements in the reply are removed.
    list.remove(context.view, take(range, popped.len() as u64, direction))?;
    Ok(popped)
}

/// Implements `LMOVE` and `BLMOVE`.
pub(crate) fn lmove(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to, from_end, to_end], timeout) = split(arguments)?;
    let ends = [ListEnd::parse(from_end)?, ListEnd::parse(to_end)?];
    move_element(context, [from, to], ends, timeout.first())
}

/// Implements `RPOPLPUSH` and `BRPOPLPUSH`.
pub(crate) fn rpoplpush(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], timeout) = split(arguments)?;
    move_element(context, [from, to], [ListEnd::Right, ListEnd::Left], timeout.first())
}

fn move_element(
    context: &mut CommandContext<'_>,
    [from, to]: [&Bytes; 2],
    [from_end, to_end]: [ListEnd; 2],
    timeout: Option<&Bytes>,
) -> CommandResult {
    if let Some(timeout) = timeout {
        parse_timeout(timeout)?;
    }

    // Rotating a list must not delete it in between, because it would lose its expiry.
    let is_rotation = from == to;
    let popped = update(context, from, List, |context, list| {
        let popped = pop_from(context, list, from_end, 1, ReplyLimit::NONE)?.pop();
        let Some(Reply::Bulk(payload)) = popped else { return Ok(None) };
        if is_rotation {
            push_to(context, list, to_end, payload.clone())?;
        }
        Ok(Some(payload))
    })?;
    let Some(payload) = popped else { return Ok(Reply::Null) };

    if !is_rotation {
        update(context, to, List, |context, list| push_to(context, list, to_end, payload.clone()))?;
    }
    Ok(Reply::Bulk(payload))
}
