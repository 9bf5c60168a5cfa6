//! The stream commands that do not concern consumer groups.
//!
//! An entry's ID is a `u128` with the milliseconds in its high half and the sequence number in its
//! low half. An entry's *rank* is its position in the stream, counted from 0. `rank_of(id)` counts
//! the entries below an ID, and `rank_after(id)` also counts the entry with that ID.

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::{Collection, Element, StreamCounters, format_stream_id};
use kvstore_types::CollectionKind::Stream;

use super::{
    collections::{
        Direction::{self, Forward, Reverse},
        map_range, open, remove_range, take, update,
    },
    reply_limit::ReplyLimit,
    stream_ids::{parse_end_bound, parse_id, parse_start_bound},
    stream_options::{NewId, SetIdOptions, StreamOptions, TrimThreshold, TrimmingCommand},
    stream_reads::{Block, ReadCommand, StreamRead},
};
use crate::{
    error::{CommandError, NO_KEY, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::APPROXIMATE_TRIM_LIMIT,
    protocol::reply::Reply,
};

pub(super) fn id_reply(id: u128) -> Reply {
    Reply::bulk(format_stream_id(id))
}

pub(super) fn entry_reply(entry: &Element) -> Reply {
    let fields = entry.fields().map(Reply::Bulk).collect();
    Reply::Array(vec![id_reply(entry.sort_key), Reply::Array(fields)])
}

pub(super) fn entries(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    range: Range<u64>,
    direction: Direction,
) -> Result<Vec<Reply>, CommandError> {
    map_range(context, stream, range, direction, |entry| [entry_reply(&entry)])
}

pub(super) fn xadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], arguments) = split(arguments)?;
    let (options, fields) = StreamOptions::parse(arguments, TrimmingCommand::Add)?;

    let has_field_pairs = !fields.is_empty() && fields.len().is_multiple_of(2);
    let requested_id = match options.id {
        Some(id) if has_field_pairs => id,
        _ => return Err(CommandError::arity("xadd")),
    };
    if let NewId::Exact(0) = requested_id {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }

    update(context, name, Stream, |context, stream| {
        if options.must_exist && !stream.exists() {
            return Ok(Reply::Null);
        }

        let id = choose_id(context, stream, requested_id)?;
        stream.insert(context.view, stream.len(), Element::packed(id, fields))?;
        trim(context, stream, &options)?;
        Ok(id_reply(id))
    })
}

/// Returns the ID of a new entry. Fails unless it is greater than the stream's last ID.
fn choose_id(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    requested: NewId,
) -> Result<u128, CommandError> {
    let automatic = stream.next_id(context.view).ok_or(CommandError::text(
        "ERR The stream has exhausted the last possible ID, unable to add more items",
    ))?;

    // The addition cannot overflow, because `next_id` has found a higher ID.
    let lowest = stream.last_id() + 1;

    // `InMillisecond` stands for `<millis>-*` and holds the ID `<millis>-0`. If the last ID is
    // `5-3`, then `5-*` becomes `5-4`, `6-*` becomes `6-0`, and `4-*` is rejected below.
    let id = match requested {
        NewId::Automatic => automatic,
        NewId::InMillisecond(first) if millis_of(first) == millis_of(lowest) => lowest,
        NewId::InMillisecond(id) | NewId::Exact(id) => id,
    };
    if id < lowest {
        return Err(CommandError::text(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ));
    }

    Ok(id)
}

/// Returns the milliseconds of an ID, without its sequence number.
const fn millis_of(id: u128) -> u128 {
    id >> u64::BITS
}

pub(super) fn xtrim(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], arguments) = split(arguments)?;
    let (options, _) = StreamOptions::parse(arguments, TrimmingCommand::Trim)?;
    update(context, name, Stream, |context, stream| {
        trim(context, stream, &options).map(Reply::from)
    })
}

/// Removes the oldest entries and returns their number. With `~`, this trims to the exact threshold
/// too, but it removes at most `LIMIT` entries, or `APPROXIMATE_TRIM_LIMIT` by default.
fn trim(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    options: &StreamOptions,
) -> Result<u64, CommandError> {
    let excess = match options.threshold {
        None => 0,
        Some(TrimThreshold::MaxLength(length)) => stream.len().saturating_sub(length),
        Some(TrimThreshold::MinId(id)) => stream.rank_of(context.view, id)?,
    };
    let count = match options.limit {
        None if options.is_approximate => excess.min(APPROXIMATE_TRIM_LIMIT),
        None | Some(0) => excess,
        Some(limit) => excess.min(limit),
    };

    let removed = remove_range(context, stream, 0..count, Forward)?;

    // A large removal is split into several transactions, and the command is repeated while
    // `is_incomplete` is set. Each repetition would get the whole trim limit again, so a trim that
    // the limit has cut short must not be repeated.
    if count < excess
        && let Some(batch) = &mut context.state.removal
    {
        batch.is_incomplete = false;
    }
    Ok(removed)
}

pub(super) fn xdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], ids) = split(arguments)?;

    update(context, name, Stream, |context, stream| {
        if !stream.exists() {
            return Ok(Reply::Integer(0));
        }

        let length_before = stream.len();
        for id in ids {
            context.check_deadline()?;
            let id = parse_id(id)?;

            let range = stream.rank_of(context.view, id)?..stream.rank_after(context.view, id)?;
            if !range.is_empty() && id > stream.counters().max_deleted_id {
                stream.set_counters(StreamCounters { max_deleted_id: id, ..stream.counters() });
            }
            stream.remove(context.view, range)?;
        }

        Ok((length_before - stream.len()).into())
    })
}

pub(super) fn xsetid(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, id], options) = split(arguments)?;
    let id = parse_id(id)?;
    let options = SetIdOptions::parse(id, options)?;

    update(context, name, Stream, |context, stream| {
        if !stream.exists() {
            return Err(NO_KEY);
        }

        let current = stream.counters();
        if id < current.max_deleted_id {
            return Err(CommandError::text(
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
            ));
        }
        if stream.rank_after(context.view, id)? < stream.len() {
            return Err(CommandError::text(
                "ERR The ID specified in XSETID is smaller than the target stream top item",
            ));
        }

        let entries_added = options.entries_added.unwrap_or(current.entries_added);
        if entries_added < stream.len() {
            return Err(CommandError::text(
                "ERR The entries_added specified in XSETID is smaller than the target stream \
                 length",
            ));
        }

        let max_deleted_id = options.max_deleted_id.unwrap_or(current.max_deleted_id);
        stream.set_counters(StreamCounters { entries_added, max_deleted_id });
        stream.set_last_id(id);
        Ok(Reply::OK)
    })
}

/// Implements `XRANGE` and `XREVRANGE`.
pub(super) fn xrange(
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

    let range = stream.rank_of(context.view, start)?..stream.rank_after(context.view, end)?;
    entries(context, &stream, take(range, count, direction), direction).map(Reply::Array)
}

/// Makes one attempt of `XREAD`. If the command blocks, the connection repeats the attempt after a
/// null reply. The connection also replaces each `$` with a fixed ID before the first attempt.
pub(super) fn xread(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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
