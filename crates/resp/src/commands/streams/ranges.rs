//! `XRANGE`, `XREVRANGE` and `XREAD`, which read the entries of a stream.

use std::ops::Range;

use bytes::Bytes;
use kvstore_structures::{Collection, Element};
use kvstore_types::CollectionKind::Stream;

use super::{
    ids::{id_reply, parse_end_bound, parse_id, parse_start_bound},
    read_options::{Block, ReadCommand, StreamRead},
};
use crate::{
    commands::collections::{
        open,
        range_replies::map_range,
        ranks::{
            Direction::{self, Forward, Reverse},
            take,
        },
        reply_limit::ReplyLimit,
    },
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// Implements `XRANGE` and `XREVRANGE`.
pub(crate) fn xrange(
    context: &mut CommandContext<'_>,
    direction: Direction,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, first, second], options) = split(arguments)?;
    let (start, end) = match direction {
        Forward => (first, second),
        Reverse => (second, first),
    };
    let start = parse_start_bound(start)?;
    let end = parse_end_bound(end)?;

    let mut count = u64::MAX;
    for option in options.chunks(2) {
        count = match option {
            [option, count] if keyword(option) == "count" => {
                parse_integer(count)?.max(0).cast_unsigned()
            }
            _ => return Err(SYNTAX),
        };
    }

    let stream = open(context, name, Stream)?;
    // As in Redis, `COUNT 0` returns null for an existing stream, but an empty array for a missing
    // one.
    if count == 0 && stream.exists() {
        return Ok(Reply::NullArray);
    }

    // If `start` is after `end`, the range may be inverted, which `take` treats as empty.
    let range = stream.rank_of(context.view, start)?..stream.rank_after(context.view, end)?;
    entries(context, &stream, take(range, count, direction), direction).map(Reply::Array)
}

/// Makes one attempt of `XREAD`. If the command blocks, the connection repeats the attempt after a
/// null reply. The connection also replaces each `$` with a fixed ID before the first attempt.
pub(crate) fn xread(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let StreamRead { count, names, ids, block, .. } =
        StreamRead::parse(arguments, ReadCommand::Read)?;
    let mut limit = match block {
        Block::Never => ReplyLimit::NONE,
        Block::Forever | Block::For(_) => ReplyLimit::for_new_entries(context, count),
    };

    let mut found = Vec::new();
    for (name, id) in names.iter().zip(ids) {
        limit.start_key();
        let stream = open(context, name, Stream)?;
        let start = first_rank_to_read(context, &stream, id)?;
        if start == stream.len() {
            continue;
        }

        let range = take(start..stream.len(), count, Forward);
        let entries =
            limit.read(context, &stream, range, Forward, |entry| [entry_reply(&entry)])?;
        if !entries.is_empty() {
            found.extend([Reply::Bulk(name.clone()), Reply::Array(entries)]);
        }
    }

    Ok(if found.is_empty() { Reply::NullArray } else { Reply::PairMap(found) })
}

/// Parses an ID of `XREAD`, and returns the rank at which the command starts to read its stream.
fn first_rank_to_read(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    id: &[u8],
) -> Result<u64, CommandError> {
    match id {
        b"$" => Ok(stream.len()),
        b"+" => Ok(stream.len().saturating_sub(1)),
        b">" => Err(CommandError::text(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option.",
        )),
        id => {
            let after = parse_id(id)?;
            if after >= stream.last_id() {
                return Ok(stream.len());
            }
            Ok(stream.rank_after(context.view, after)?)
        }
    }
}

pub(super) fn entries(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    range: Range<u64>,
    direction: Direction,
) -> Result<Vec<Reply>, CommandError> {
    map_range(context, stream, range, direction, |entry| [entry_reply(&entry)])
}

pub(super) fn entry_reply(entry: &Element) -> Reply {
    let fields = entry.fields().map(Reply::Bulk).collect();
    Reply::Array(vec![id_reply(entry.sort_key), Reply::Array(fields)])
}
