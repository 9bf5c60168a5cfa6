//! The stream commands that do not concern consumer groups.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use kvstore_service::{Collection, Element, StreamCounters, format_stream_id, parse_stream_id};
use kvstore_types::CollectionKind::Stream;

use super::collections::{map_range, open, parse_millis, remove_range, take, update};
use super::reply_limit::ReplyLimit;
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::APPROXIMATE_TRIM_LIMIT,
    protocol::reply::Reply,
};

const INVALID_ID: CommandError =
    CommandError::text("ERR Invalid stream ID specified as stream command argument");

pub(super) fn parse_id(argument: &[u8]) -> Result<u128, CommandError> {
    parse_stream_id(argument, 0).ok_or(INVALID_ID)
}

/// Parses a bound of `XRANGE`, and returns the first or last ID that it includes.
pub(super) fn parse_bound(argument: &[u8], is_end: bool) -> Result<u128, CommandError> {
    let parse = |id| parse_stream_id(id, if is_end { u64::MAX } else { 0 }).ok_or(INVALID_ID);
    match argument {
        b"-" => Ok(0),
        b"+" => Ok(u128::MAX),
        [b'(', id @ ..] if is_end => parse(id)?
            .checked_sub(1)
            .ok_or(CommandError::text("ERR invalid end ID for the interval")),
        [b'(', id @ ..] => parse(id)?
            .checked_add(1)
            .ok_or(CommandError::text("ERR invalid start ID for the interval")),
        id => parse(id),
    }
}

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
    range: (Range<u64>, bool),
) -> Result<Vec<Reply>, CommandError> {
    map_range(context, stream, range, |entry| [entry_reply(&entry)])
}

/// The entries that trimming keeps.
#[derive(Clone, Copy)]
enum TrimThreshold {
    MaxLength(u64),
    MinId(u128),
}

/// The ID argument of `XADD`.
#[derive(Clone, Copy)]
enum NewId {
    Automatic,
    /// The first ID with these milliseconds. The sequence number is chosen automatically.
    InMillisecond(u128),
    Exact(u128),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct StreamOptions {
    threshold: Option<TrimThreshold>,
    is_approximate: bool,
    limit: Option<u64>,
    must_exist: bool,
    id: Option<NewId>,
}

impl StreamOptions {
    /// Parses the options, which end after the ID if `is_add` is set. Returns the other arguments.
    fn parse(mut arguments: &[Bytes], is_add: bool) -> Result<(Self, &[Bytes]), CommandError> {
        let not_negative = |argument, message| {
            u64::try_from(parse_integer(argument)?).map_err(|_| CommandError::text(message))
        };
        let mut options = Self::default();
        while let Some((option, rest)) = arguments.split_first().filter(|_| options.id.is_none()) {
            arguments = rest;
            match (keyword(option).as_str(), rest) {
                ("maxlen" | "minid", [_, ..]) if options.threshold.is_some() => {
                    return Err(CommandError::text(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not \
                         compatible",
                    ));
                }
                (strategy @ ("maxlen" | "minid"), [first, rest @ ..]) => {
                    let threshold;
                    (threshold, arguments) = match (&**first, rest) {
                        (sign @ (b"~" | b"="), [threshold, rest @ ..]) => {
                            options.is_approximate = sign == b"~";
                            (threshold, rest)
                        }
                        _ => (first, rest),
                    };
                    options.threshold = Some(match strategy {
                        "minid" => TrimThreshold::MinId(parse_id(threshold)?),
                        _ => TrimThreshold::MaxLength(not_negative(
                            threshold,
                            "ERR The MAXLEN argument must be >= 0.",
                        )?),
                    });
                }
                ("limit", [limit, rest @ ..]) => {
                    let limit = not_negative(limit, "ERR The LIMIT argument must be >= 0.")?;
                    (options.limit, arguments) = (Some(limit), rest);
                }
                _ if !is_add => return Err(SYNTAX),
                ("nomkstream", _) => options.must_exist = true,
                ("*", _) => options.id = Some(NewId::Automatic),
                _ => {
                    options.id = Some(match option.strip_suffix(b"-*") {
                        Some(time) if !time.contains(&b'-') => {
                            NewId::InMillisecond(parse_id(time)?)
                        }
                        _ => NewId::Exact(parse_id(option)?),
                    })
                }
            }
        }
        let problem = match (options.threshold, options.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !is_add => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !options.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok((options, arguments)),
        };
        Err(CommandError::text(problem))
    }

    /// Removes the oldest entries and returns their number. With `~`, this trims to the exact
    /// threshold too, but it removes at most `LIMIT` entries, or `APPROXIMATE_TRIM_LIMIT` by
    /// default.
    fn trim(
        &self,
        context: &mut CommandContext<'_>,
        stream: &mut Collection,
    ) -> Result<u64, CommandError> {
        let excess = match self.threshold {
            None => 0,
            Some(TrimThreshold::MaxLength(length)) => stream.len().saturating_sub(length),
            Some(TrimThreshold::MinId(id)) => stream.rank_of(context.view, id)?,
        };
        let limit = self.limit.or(self.is_approximate.then_some(APPROXIMATE_TRIM_LIMIT));
        let count = limit.filter(|limit| *limit > 0).map_or(excess, |limit| limit.min(excess));
        let removed = remove_range(context, stream, 0..count, false)?;
        // Do not run another batch, because the batches together would exceed the trim limit.
        if let Some(batch) = context.state.removal.as_mut().filter(|_| count < excess) {
            batch.is_incomplete = false;
        }
        Ok(removed)
    }
}

pub(super) fn xadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], arguments) = split(arguments)?;
    let (options, fields) = StreamOptions::parse(arguments, true)?;
    let id = options.id.filter(|_| !fields.is_empty() && fields.len().is_multiple_of(2));
    let id = id.ok_or_else(|| CommandError::arity("xadd"))?;
    if let NewId::Exact(0) = id {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }

    update(context, name, Stream, |context, stream| {
        if options.must_exist && !stream.exists() {
            return Ok(Reply::Null);
        }
        let automatic = stream.next_id(context.view).ok_or(CommandError::text(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let next = stream.last_id() + 1;
        let id = match id {
            NewId::Automatic => automatic,
            NewId::InMillisecond(first) if first >> 64 == next >> 64 => next,
            NewId::InMillisecond(id) | NewId::Exact(id) => id,
        };
        if id < next {
            return Err(CommandError::text(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            ));
        }
        stream.insert(context.view, stream.len(), Element::packed(id, fields))?;
        options.trim(context, stream)?;
        Ok(Reply::bulk(format_stream_id(id)))
    })
}

pub(super) fn xtrim(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], arguments) = split(arguments)?;
    let (options, _) = StreamOptions::parse(arguments, false)?;
    update(context, name, Stream, |context, stream| options.trim(context, stream).map(Reply::from))
}

pub(super) fn xdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], ids) = split(arguments)?;

    update(context, name, Stream, |context, stream| {
        let (before, ids) = (stream.len(), if stream.exists() { ids } else { &[] });
        for id in ids {
            context.check_deadline()?;
            let id = parse_id(id)?;

            let range = stream.rank_of(context.view, id)?..stream.rank_after(context.view, id)?;
            if !range.is_empty() && id > stream.counters().max_deleted_id {
                stream.set_counters(StreamCounters { max_deleted_id: id, ..stream.counters() });
            }
            stream.remove(context.view, range)?;
        }
        Ok((before - stream.len()).into())
    })
}

pub(super) fn xsetid(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, id], options) = split(arguments)?;
    let (id, mut added, mut deleted) = (parse_id(id)?, None, None);
    let too_small = |other| format!("ERR The ID specified in XSETID is smaller than the {other}");
    for option in options.chunks(2) {
        let [option, value] = option else { return Err(SYNTAX) };
        match keyword(option).as_str() {
            "entriesadded" => {
                added = u64::try_from(parse_integer(value)?)
                    .map(Some)
                    .map_err(|_| CommandError::text("ERR entries_added must be positive"))?;
            }
            "maxdeletedid" if parse_id(value)? <= id => {
                deleted = Some(parse_id(value)?).filter(|id| *id > 0)
            }
            "maxdeletedid" => return Err(too_small("provided max_deleted_entry_id").into()),
            _ => return Err(SYNTAX),
        }
    }
    update(context, name, Stream, |context, stream| {
        if !stream.exists() {
            return Err(CommandError::text("ERR no such key"));
        }
        let StreamCounters { entries_added, max_deleted_id } = stream.counters();
        if id < max_deleted_id {
            return Err(CommandError::text(
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
            ));
        }
        if stream.rank_after(context.view, id)? < stream.len() {
            return Err(too_small("target stream top item").into());
        }
        let entries_added = added.unwrap_or(entries_added);
        if entries_added < stream.len() {
            return Err(CommandError::text(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
        let max_deleted_id = deleted.unwrap_or(max_deleted_id);
        stream.set_counters(StreamCounters { entries_added, max_deleted_id });
        stream.set_last_id(id);
        Ok(Reply::OK)
    })
}

/// Implements `XRANGE` and `XREVRANGE`.
pub(super) fn xrange(
    context: &mut CommandContext<'_>,
    reverse: bool,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, first, second], options) = split(arguments)?;
    let (start, end) = if reverse { (second, first) } else { (first, second) };
    let (start, end, mut count) = (parse_bound(start, false)?, parse_bound(end, true)?, u64::MAX);
    for option in options.chunks(2) {
        count = match option {
            [option, count] if keyword(option) == "count" => {
                parse_integer(count)?.max(0).cast_unsigned()
            }
            _ => return Err(SYNTAX),
        };
    }

    let stream = open(context, name, Stream)?;
    if count == 0 && stream.exists() {
        return Ok(Reply::NullArray);
    }

    let range = stream.rank_of(context.view, start)?..stream.rank_after(context.view, end)?;
    entries(context, &stream, (take(range, count, reverse), reverse)).map(Reply::Array)
}

/// The arguments of `XREAD` and `XREADGROUP`.
pub(crate) struct StreamRead<'a> {
    /// The names of the group and the consumer.
    pub(crate) group: Option<(&'a Bytes, &'a Bytes)>,
    pub(super) no_ack: bool,
    pub(super) count: u64,
    /// Set if the command blocks. It contains the timeout, if there is one.
    pub(crate) block: Option<Option<Duration>>,
    pub(crate) names: &'a [Bytes],
    pub(super) ids: &'a [Bytes],
}

impl<'a> StreamRead<'a> {
    pub(crate) fn parse(mut arguments: &'a [Bytes], in_group: bool) -> Result<Self, CommandError> {
        let only_for_groups = |option: &str| {
            format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            )
        };
        let (mut count, mut block, mut group, mut no_ack) = (u64::MAX, None, None, false);
        loop {
            let (option, rest) = arguments.split_first().ok_or(SYNTAX)?;
            arguments = rest.get(1..).unwrap_or_default();
            match (keyword(option).as_str(), rest) {
                ("block", [timeout, ..]) => block = Some(parse_millis(timeout)?),
                ("group", [name, consumer, rest @ ..]) if in_group => {
                    (group, arguments) = (Some((name, consumer)), rest)
                }
                ("noack", _) if in_group => (no_ack, arguments) = (true, rest),
                ("count", [value, ..]) => {
                    let value = Some(parse_integer(value)?).filter(|count| *count > 0);
                    count = value.map_or(u64::MAX, i64::cast_unsigned);
                }
                ("streams", [_, ..]) if rest.len().is_multiple_of(2) => {
                    let (names, ids) = rest.split_at(rest.len() / 2);
                    return Ok(Self { group, no_ack, count, block, names, ids });
                }
                ("streams", [_, ..]) => {
                    let (command, id) = if in_group { ("xreadgroup", '>') } else { ("xread", '$') };
                    return Err(format!(
                        "ERR Unbalanced '{command}' list of streams: for each stream key an ID or \
                         '{id}' must be specified.",
                    )
                    .into());
                }
                ("group", [_, _, ..]) => return Err(only_for_groups("GROUP").into()),
                ("noack", _) => return Err(only_for_groups("NOACK").into()),
                _ => return Err(SYNTAX),
            }
        }
    }
}

/// Makes one attempt of `XREAD`.
pub(super) fn xread(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let StreamRead { count, names, ids, block, .. } = StreamRead::parse(arguments, false)?;
    let mut limit = block.map_or(ReplyLimit::NONE, |_| ReplyLimit::for_new_entries(context, count));
    let mut found = Vec::new();
    for (name, id) in names.iter().zip(ids) {
        limit.start_key();
        let stream = open(context, name, Stream)?;
        let after = match &**id {
            b"$" => stream.last_id(),
            b">" => {
                return Err(CommandError::text(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            id => parse_id(id)?,
        };
        if after < stream.last_id() {
            let range = take(stream.rank_after(context.view, after)?..stream.len(), count, false);
            let entries =
                limit.read(context, &stream, (range, false), |entry| [entry_reply(&entry)])?;
            if !entries.is_empty() {
                found.extend([Reply::Bulk(name.clone()), Reply::Array(entries)]);
            }
        }
    }

    Ok(if found.is_empty() { Reply::NullArray } else { Reply::PairMap(found) })
}
