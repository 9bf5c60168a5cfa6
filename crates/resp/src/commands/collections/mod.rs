//! Opens, reads and edits collections, for the commands on lists, sets, sorted sets and streams.
//!
//! An [`Element`] has a *sort key*, the number by which its collection orders it, such as a score
//! or a stream ID. Its *payload* has its bytes.
//!
//! The *rank* of an element is its position in the collection, counted from 0. The commands convert
//! the indexes, scores and IDs in their arguments to ranks, and then read or remove those ranks.

pub(super) mod multi_pop;
pub(super) mod random_sample;
pub(super) mod range_replies;
pub(super) mod ranks;
pub(super) mod reply_limit;
pub(super) mod scan;

use std::ops::Range;

use bytes::Bytes;
use kvstore_structures::{Collection, Element, MemberUse};
use kvstore_types::CollectionKind;

use self::ranks::{Direction, take};
use crate::{
    error::{CommandError, SYNTAX},
    handler::command::{CommandContext, CommandResult},
    protocol::reply::Reply,
};

pub(super) fn open(
    context: &mut CommandContext<'_>,
    name: &[u8],
    kind: CollectionKind,
) -> Result<Collection, CommandError> {
    Ok(Collection::open(context.view, context.key(name)?, kind)?)
}

/// Runs `command` on a collection and saves its changes.
pub(super) fn update<T>(
    context: &mut CommandContext<'_>,
    name: &[u8],
    kind: CollectionKind,
    command: impl FnOnce(&mut CommandContext<'_>, &mut Collection) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let key = context.key(name)?;
    let mut collection = Collection::open_for_write(context.view, key, kind)?;
    let result = command(context, &mut collection)?;
    collection.save(context.view)?;
    Ok(result)
}

/// Implements `LLEN`, `SCARD`, `ZCARD` and `XLEN`.
pub(super) fn length(
    context: &mut CommandContext<'_>,
    kind: CollectionKind,
    arguments: &[Bytes],
) -> CommandResult {
    Ok(open(context, arguments.first().ok_or(SYNTAX)?, kind)?.len().into())
}

/// Implements `SREM` and `ZREM`.
pub(super) fn remove_members(
    context: &mut CommandContext<'_>,
    kind: CollectionKind,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, members) = arguments.split_first().ok_or(SYNTAX)?;

    update(context, name, kind, |context, collection| {
        let mut removed = 0_u64;
        for (index, member) in members.iter().enumerate() {
            collection
                .prefetch(context.view, (members, index), |member| (member, MemberUse::Edit))?;
            context.check_deadline()?;
            if collection.remove_member(context.view, member)? {
                removed += 1;
            }
        }
        Ok(removed.into())
    })
}

/// Removes a range of ranks, and returns the number removed. A removal that is too large for one
/// transaction runs in batches. Each call then removes only as many elements as fit into the batch,
/// starting at the end that `direction` selects.
pub(super) fn remove_range(
    context: &mut CommandContext<'_>,
    collection: &mut Collection,
    range: Range<u64>,
    direction: Direction,
) -> Result<u64, CommandError> {
    // A whole collection needs no batches, because a large tree is left to the garbage collector.
    let range = match &mut context.state.removal {
        Some(batch) if range != (0..collection.len()) => {
            let part = take(range.clone(), batch.elements_left, direction);
            batch.elements_left -= part.end - part.start;
            batch.is_incomplete |= part != range;
            part
        }
        _ => range,
    };

    collection.remove(context.view, range.clone())?;
    Ok(range.end.saturating_sub(range.start))
}

/// Returns an array with the reply of `read` for each member.
pub(super) fn read_members(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    members: &[Bytes],
    usage: MemberUse,
    read: impl Fn(&mut CommandContext<'_>, &Collection, &[u8]) -> CommandResult,
) -> CommandResult {
    let replies = members.iter().enumerate().map(|(index, member)| {
        collection.prefetch(context.view, (members, index), |member| (member, usage))?;
        read(context, collection, member)
    });
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

/// Replaces a key with a collection of distinct elements, which must be in order.
pub(super) fn store(
    context: &mut CommandContext<'_>,
    name: &[u8],
    kind: CollectionKind,
    elements: impl IntoIterator<Item = Element>,
) -> CommandResult {
    context.view.delete(&context.key(name)?)?;

    update(context, name, kind, |context, collection| {
        for element in elements {
            context.check_deadline()?;
            collection.insert(context.view, collection.len(), element)?;
        }
        Ok(collection.len().into())
    })
}
