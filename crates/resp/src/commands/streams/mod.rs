//! The stream commands. This file has those that add and remove entries.
//!
//! An entry's ID is a `u128` with the milliseconds in its high half and the sequence number in its
//! low half. Two methods convert an ID to a [rank](super::collections): `rank_of(id)` counts the
//! entries below the ID, and `rank_after(id)` also counts the entry with that ID.

pub(super) mod groups;
mod ids;
mod options;
pub(super) mod ranges;
pub(crate) mod read_options;

use bytes::Bytes;
use kvstore_structures::{Collection, Element, StreamCounters};
use kvstore_types::CollectionKind::Stream;

use self::{
    ids::{id_reply, parse_id},
    options::{NewId, SetIdOptions, StreamOptions, TrimThreshold, TrimmingCommand},
};
use super::collections::{ranks::Direction::Forward, remove_range, update};
use crate::{
    error::{CommandError, NO_KEY},
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    limits::APPROXIMATE_TRIM_LIMIT,
    protocol::reply::Reply,
};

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
