//! Helpers that the commands for lists, sets, sorted sets, streams and paged hashes share.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use kvstore_service::{Collection, Element, MemberUse, format_double};
use kvstore_types::{
    CollectionKind,
    limits::{ELEMENTS_MAX, INLINE_VALUE_BYTES_MAX},
};

use super::scan::{ScanOptions, parse_cursor};
use crate::{
    error::{CommandError, REPLY_TOO_LARGE, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        properties::BlockingWait,
    },
    limits::{
        ENCODED_ELEMENTS_MAX, REPLIES_BYTES_MAX, SCAN_ELEMENTS_MIN, SEND_BYTES,
        SHORT_PATTERN_BYTES_MAX,
    },
    protocol::{
        numbers::integer,
        reply::{Reply, write_string},
    },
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
            removed += u64::from(collection.remove_member(context.view, member)?);
        }
        Ok(removed.into())
    })
}

/// Builds the replies for the elements in a range of ranks, and charges their memory. `add` may
/// append any number of replies for an element, and returns whether to continue.
pub(super) fn replies_while(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    (range, reverse): (Range<u64>, bool),
    mut add: impl FnMut(Element, &mut Vec<Reply>) -> Result<bool, CommandError>,
) -> Result<Vec<Reply>, CommandError> {
    let CommandContext { view, state, node, deadline, .. } = context;
    let (mut replies, mut visited) =
        (Vec::with_capacity(range.end.saturating_sub(range.start).min(128) as usize), 0_u32);
    collection.visit(view, range, reverse, |_, mut element| {
        if element.payload.len() > INLINE_VALUE_BYTES_MAX {
            element.payload = detached(element.payload);
        }

        visited = visited.wrapping_add(1);
        if visited.is_multiple_of(64) {
            deadline.check()?;
        }

        let before = replies.len();
        let continues = add(element, &mut replies)?;
        let bytes = replies.iter().skip(before).map(Reply::memory_bytes).sum();
        state.meter.add(&node.reply_budget, bytes).map(|()| continues)
    })?;

    Ok(replies)
}

/// Builds the replies for every element in a range of ranks.
pub(super) fn map_range<R: IntoIterator<Item = Reply>>(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: (Range<u64>, bool),
    replies_for: impl Fn(Element) -> R,
) -> Result<Vec<Reply>, CommandError> {
    replies_while(context, collection, range, |element, replies| {
        replies.extend(replies_for(element));
        Ok(true)
    })
}

/// Returns the payloads in a range of ranks as bulk strings.
pub(super) fn payloads(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: (Range<u64>, bool),
) -> Result<Vec<Reply>, CommandError> {
    map_range(context, collection, range, |element| [Reply::Bulk(element.payload)])
}

/// Returns the payloads in a range of ranks as an array. A short range is encoded directly.
pub(super) fn payload_array(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
) -> CommandResult {
    if let count @ 1..=ENCODED_ELEMENTS_MAX = range.end.saturating_sub(range.start)
        && let Some(average) =
            collection.paged_bytes().and_then(|bytes| bytes.checked_div(collection.len()))
    {
        let mut encoded =
            Vec::with_capacity(((average + 10) * count).min(SEND_BYTES as u64) as usize);
        if collection.visit_small(context.view, range.clone(), |payload| {
            write_string(&mut encoded, payload)
        })? {
            context.charge(encoded.len())?;
            return Ok(Reply::Strings(count as u32, encoded.into_boxed_slice().into()));
        }
    }
    payloads(context, collection, (range, false)).map(Reply::Array)
}

/// Converts inclusive indexes, which count from the end if they are negative, to a range of ranks.
pub(super) fn index_range(length: u64, start: i64, stop: i64) -> Range<u64> {
    let resolve = |index: i64| i128::from(index) + if index < 0 { length.into() } else { 0 };
    let clamp = |rank: i128| rank.clamp(0, length.into()) as u64;
    let start = clamp(resolve(start));
    start..clamp(resolve(stop) + 1).max(start)
}

/// Returns the first `count` ranks of a range, or the last ones if `from_end` is set.
pub(super) fn take(range: Range<u64>, count: u64, from_end: bool) -> Range<u64> {
    let count = count.min(range.end.saturating_sub(range.start));
    if from_end { range.end - count..range.end } else { range.start..range.start + count }
}

/// Removes a range of ranks. If the command runs in batches, this removes only as many elements as
/// fit into the batch. They are taken from the end of the range if `from_end` is set, and otherwise
/// from its start. Returns the number removed.
pub(super) fn remove_range(
    context: &mut CommandContext<'_>,
    collection: &mut Collection,
    range: Range<u64>,
    from_end: bool,
) -> Result<u64, CommandError> {
    let range = match &mut context.state.removal {
        Some(batch) if range != (0..collection.len()) => {
            let part = take(range.clone(), batch.elements_left, from_end);
            batch.elements_left -= part.end - part.start;
            batch.is_incomplete |= part != range;
            part
        }
        _ => range,
    };

    collection.remove(context.view, range.clone())?;
    Ok(range.end.saturating_sub(range.start))
}

/// Parses a number that must be at least `minimum`, and fails with `message` otherwise.
pub(super) fn parse_at_least(
    argument: &[u8],
    minimum: u64,
    message: &'static str,
) -> Result<u64, CommandError> {
    let number = integer(argument).and_then(|number| u64::try_from(number).ok());
    number.filter(|number| *number >= minimum).ok_or(CommandError::text(message))
}

pub(super) fn parse_count(argument: &[u8]) -> Result<u64, CommandError> {
    parse_at_least(argument, 0, "ERR value is out of range, must be positive")
}

/// Parses a number whose sign selects a behavior. Rejects `i64::MIN`, because its absolute value
/// does not fit in an `i64`.
pub(super) fn parse_signed(argument: &[u8]) -> Result<i64, CommandError> {
    let out_of_range = CommandError::text(
        "ERR value is out of range, value must between -9223372036854775807 and \
         9223372036854775807",
    );
    Some(parse_integer(argument)?).filter(|number| *number != i64::MIN).ok_or(out_of_range)
}

/// Parses a timeout in seconds. Returns `None` for 0, which means no timeout.
pub(super) fn parse_timeout(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let seconds = kvstore_service::parse_score(argument)
        .ok_or(CommandError::text("ERR timeout is not a float or out of range"))?;
    timeout_from_millis((seconds * 1_000.0).ceil() as i64)
}

/// Parses a timeout in milliseconds.
pub(super) fn parse_millis(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let invalid = CommandError::text("ERR timeout is not an integer or out of range");
    timeout_from_millis(integer(argument).ok_or(invalid)?)
}

fn timeout_from_millis(millis: i64) -> Result<Option<Duration>, CommandError> {
    // Redis rejects a timeout whose end overflows its clock.
    const MILLIS_MAX: i64 = i64::MAX - (1 << 41);
    match millis {
        ..0 => Err(CommandError::text("ERR timeout is negative")),
        0 => Ok(None),
        1..=MILLIS_MAX => Ok(Some(Duration::from_millis(millis.unsigned_abs()))),
        _ => Err(CommandError::text("ERR timeout is out of range")),
    }
}

pub(super) fn wait(kind: CollectionKind, timeout: Option<&Bytes>) -> Option<BlockingWait> {
    Some((kind, parse_timeout(timeout?).ok()?))
}

/// Each byte of a scan's pattern can be compared with each byte of the value.
pub(super) fn scan_steps(arguments: &[Bytes]) -> usize {
    arguments.iter().map(Bytes::len).sum()
}

pub(super) fn has_long_pattern(arguments: &[Bytes]) -> bool {
    arguments.iter().skip(2).any(|pattern| pattern.len() > SHORT_PATTERN_BYTES_MAX)
}

/// Returns an array with the reply of `read` for each member.
pub(super) fn read_members(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    (members, usage): (&[Bytes], MemberUse),
    read: impl Fn(&mut CommandContext<'_>, &Collection, &[u8]) -> CommandResult,
) -> CommandResult {
    let replies = members.iter().enumerate().map(|(index, member)| {
        collection.prefetch(context.view, (members, index), |member| (member, usage))?;
        read(context, collection, member)
    });
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

/// Implements `SSCAN`, `ZSCAN`, and `HSCAN` for a paged hash.
pub(super) fn scan(
    context: &mut CommandContext<'_>,
    kind: CollectionKind,
    arguments: &[Bytes],
) -> CommandResult {
    let [name, cursor, options @ ..] = arguments else { return Err(SYNTAX) };
    let (cursor, collection) = (parse_cursor(cursor)?, open(context, name, kind)?);
    let options = ScanOptions::parse(if collection.exists() { options } else { &[] })?;
    if options.type_name.is_some() {
        return Err(SYNTAX);
    }

    let count = options.count.clamp(SCAN_ELEMENTS_MIN, ELEMENTS_MAX);
    let ((elements, next), mut replies) =
        (collection.scan(context.view, cursor, count)?, Vec::new());
    for element in elements {
        let strings = match kind {
            CollectionKind::Hash => element.fields().collect(),
            CollectionKind::SortedSet => {
                vec![element.payload.clone(), format_double(element.score()).into()]
            }
            _ => vec![element.payload.clone()],
        };
        if let Some(member) = strings.first()
            && options.pattern.matches_with_deadline(member, context.deadline)?
        {
            context.charge(element.payload.len() + strings.len() * size_of::<Reply>())?;
            replies.extend(strings.into_iter().map(Reply::Bulk));
        }
    }

    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(replies)]))
}

/// Copies an element for a reply that is charged for it. A small element would otherwise keep its
/// whole page in memory, and a large one would also keep the store's reservation.
pub(super) fn detached(bytes: Bytes) -> Bytes {
    Bytes::copy_from_slice(&bytes)
}

/// Parses the arguments of `LMPOP`, `ZMPOP` and their blocking forms into keys, an end and a count.
pub(super) fn parse_multi_pop<E>(
    arguments: &[Bytes],
    has_timeout: bool,
    parse_end: impl Fn(&[u8]) -> Result<E, CommandError>,
) -> Result<(&[Bytes], E, u64), CommandError> {
    let (timeout, arguments) = arguments.split_at_checked(has_timeout.into()).ok_or(SYNTAX)?;
    let ([keys], rest) = split(arguments)?;
    let keys = parse_at_least(keys, 1, "ERR numkeys should be greater than 0")?;
    let (names, options) =
        rest.split_at_checked(usize::try_from(keys).unwrap_or(usize::MAX)).ok_or(SYNTAX)?;
    let ([end], options) = split(options)?;
    let end = parse_end(end)?;
    let count = match options {
        [] => 1,
        [option, count, rest @ ..] if keyword(option) == "count" => {
            let count = parse_at_least(count, 1, "ERR count should be greater than 0")?;
            rest.is_empty().then_some(count).ok_or(SYNTAX)?
        }
        _ => return Err(SYNTAX),
    };
    timeout.iter().try_for_each(|timeout| parse_timeout(timeout).map(drop))?;
    Ok((names, end, count))
}

/// Replaces a key with a collection of distinct elements, which must be in order.
pub(super) fn store(
    context: &mut CommandContext<'_>,
    (name, kind): (&[u8], CollectionKind),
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

/// Chooses random ranks. A negative count allows repetitions.
pub(super) fn random_ranks(
    context: &mut CommandContext<'_>,
    length: u64,
    count: i64,
) -> Result<Vec<u64>, CommandError> {
    let wanted = if count < 0 && length > 0 {
        count.unsigned_abs()
    } else {
        length.min(count.unsigned_abs())
    };

    if wanted > (REPLIES_BYTES_MAX / size_of::<Reply>()) as u64 {
        return Err(REPLY_TOO_LARGE);
    }
    context.charge(wanted as usize * size_of::<u64>())?;

    Ok(if count < 0 {
        (0..wanted).map(|_| rand::random_range(0..length)).collect()
    } else {
        let ranks = rand::seq::index::sample(&mut rand::rng(), length as usize, wanted as usize);
        ranks.into_iter().map(|rank| rank as u64).collect()
    })
}

/// The arguments of `ZRANDMEMBER` and `HRANDFIELD` after the key.
#[derive(Clone, Copy)]
pub(super) struct RandomSample {
    count: Option<i64>,
    /// 2 if each member is followed by its score or value, and otherwise 1.
    pub(super) columns: usize,
}

impl RandomSample {
    pub(super) fn parse(arguments: &[Bytes], option: &str) -> Result<Self, CommandError> {
        let count = arguments.first().map(|count| parse_signed(count)).transpose()?;

        match arguments {
            [] | [_] => Ok(Self { count, columns: 1 }),
            [_, given] if keyword(given) == option => {
                match count.map(i64::abs) > Some(i64::MAX / 2) {
                    true => Err(CommandError::text("ERR value is out of range")),
                    false => Ok(Self { count, columns: 2 }),
                }
            }
            _ => Err(SYNTAX),
        }
    }

    pub(super) fn ranks(
        self,
        context: &mut CommandContext<'_>,
        length: u64,
    ) -> Result<Vec<u64>, CommandError> {
        random_ranks(context, length, self.count.unwrap_or(1))
    }

    pub(super) fn read<R: IntoIterator<Item = Reply>>(
        self,
        context: &mut CommandContext<'_>,
        collection: &Collection,
        columns: impl Fn(Element) -> R,
    ) -> CommandResult {
        let mut replies = Vec::new();
        for rank in self.ranks(context, collection.len())? {
            context.check_deadline()?;
            for reply in columns(collection.get(context.view, rank)?).into_iter().take(self.columns)
            {
                context.charge(reply.memory_bytes())?;
                replies.push(reply);
            }
        }

        Ok(self.reply(replies))
    }

    pub(super) fn reply(self, mut replies: Vec<Reply>) -> Reply {
        match (self.count, self.columns) {
            (None, _) => replies.pop().unwrap_or(Reply::Null),
            (_, 1) => Reply::Array(replies),
            _ => Reply::Pairs(replies),
        }
    }
}
