//! Helpers that the commands for lists, sets, sorted sets, streams and paged hashes share. The
//! *rank* of an element is its position in the collection, counted from 0.
//!
//! A small collection is *inline* in its key's value, and a large one is *paged*, which means that
//! its elements are stored in separate pages. To *charge* a reply is to count its memory against
//! the node's reply budget, which fails the command if the budget is exhausted.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use kvstore_service::{Collection, Element, MemberUse, format_double};
use kvstore_types::{
    CollectionKind,
    limits::{ELEMENTS_MAX, INLINE_VALUE_BYTES_MAX},
};

use super::scan::{ScanOptions, ScanTarget, parse_cursor};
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

/// The maximum number of replies for which space is reserved before a range is read.
const PREALLOCATED_REPLIES_MAX: u64 = 128;
/// A read of a range checks its deadline each time it has visited this many elements.
const DEADLINE_CHECK_ELEMENTS: u32 = 64;
/// The estimated size of the header and the terminator of a bulk string.
const BULK_FRAMING_BYTES: u64 = 10;

/// The end of a range of ranks at which a command starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    /// From the lowest rank to the highest.
    Forward,
    /// From the highest rank to the lowest.
    Reverse,
}

impl Direction {
    pub(super) const fn is_reverse(self) -> bool {
        matches!(self, Self::Reverse)
    }

    pub(super) const fn opposite(self) -> Self {
        match self {
            Self::Forward => Self::Reverse,
            Self::Reverse => Self::Forward,
        }
    }
}

/// Distinguishes `LMPOP` and `ZMPOP` from `BLMPOP` and `BZMPOP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PopMode {
    Immediate,
    /// The arguments start with a timeout.
    Blocking,
}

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

/// Builds the replies for the elements in a range of ranks, and charges their memory. `add` may
/// append any number of replies for an element, and returns whether to continue.
pub(super) fn replies_while(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
    direction: Direction,
    mut add: impl FnMut(Element, &mut Vec<Reply>) -> Result<bool, CommandError>,
) -> Result<Vec<Reply>, CommandError> {
    let CommandContext { view, state, node, deadline, .. } = context;
    let capacity = range.end.saturating_sub(range.start).min(PREALLOCATED_REPLIES_MAX);
    let mut replies = Vec::with_capacity(capacity as usize);
    let mut visited = 0_u32;

    collection.visit(view, range, direction.is_reverse(), |_, mut element| {
        if element.payload.len() > INLINE_VALUE_BYTES_MAX {
            element.payload = detached(element.payload);
        }

        visited = visited.wrapping_add(1);
        if visited.is_multiple_of(DEADLINE_CHECK_ELEMENTS) {
            deadline.check()?;
        }

        let before = replies.len();
        let continues = add(element, &mut replies)?;
        let bytes = replies.iter().skip(before).map(Reply::memory_bytes).sum();
        state.meter.add(&node.reply_budget, bytes)?;
        Ok::<_, CommandError>(continues)
    })?;

    Ok(replies)
}

/// Builds the replies for every element in a range of ranks.
pub(super) fn map_range<R: IntoIterator<Item = Reply>>(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
    direction: Direction,
    replies_for: impl Fn(Element) -> R,
) -> Result<Vec<Reply>, CommandError> {
    replies_while(context, collection, range, direction, |element, replies| {
        replies.extend(replies_for(element));
        Ok(true)
    })
}

/// Returns the payloads in a range of ranks as bulk strings.
pub(super) fn payloads(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
    direction: Direction,
) -> Result<Vec<Reply>, CommandError> {
    map_range(context, collection, range, direction, |element| [Reply::Bulk(element.payload)])
}

/// Returns the payloads in a range of ranks as an array. A short range of a paged collection is
/// written directly in the wire format, which avoids one `Reply` for each element. That attempt is
/// discarded if a payload is stored outside its page.
pub(super) fn payload_array(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
) -> CommandResult {
    if let count @ 1..=ENCODED_ELEMENTS_MAX = range.end.saturating_sub(range.start)
        && let Some(paged_bytes) = collection.paged_bytes()
        && let Some(average_bytes) = paged_bytes.checked_div(collection.len())
    {
        let capacity = ((average_bytes + BULK_FRAMING_BYTES) * count).min(SEND_BYTES as u64);
        let mut encoded = Vec::with_capacity(capacity as usize);
        let is_encoded = collection.visit_small(context.view, range.clone(), |payload| {
            write_string(&mut encoded, payload)
        })?;

        if is_encoded {
            context.charge(encoded.len())?;
            return Ok(Reply::Strings(count as u32, encoded.into_boxed_slice().into()));
        }
    }

    payloads(context, collection, range, Direction::Forward).map(Reply::Array)
}

/// Converts inclusive indexes, which count from the end if they are negative, to a range of ranks.
pub(super) fn index_range(length: u64, start: i64, stop: i64) -> Range<u64> {
    let start = clamp_rank(unclamped_rank(start, length), length);
    let end = clamp_rank(unclamped_rank(stop, length) + 1, length);
    start..end.max(start)
}

fn unclamped_rank(index: i64, length: u64) -> i128 {
    if index < 0 { i128::from(length) + i128::from(index) } else { i128::from(index) }
}

fn clamp_rank(rank: i128, length: u64) -> u64 {
    rank.clamp(0, length.into()) as u64
}

/// Returns the first `count` ranks of a range in the given direction.
pub(super) fn take(range: Range<u64>, count: u64, direction: Direction) -> Range<u64> {
    let count = count.min(range.end.saturating_sub(range.start));
    match direction {
        Direction::Forward => range.start..range.start + count,
        Direction::Reverse => range.end - count..range.end,
    }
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
    match parse_integer(argument)? {
        i64::MIN => Err(CommandError::text(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        )),
        number => Ok(number),
    }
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
    // Redis rejects a timeout whose end overflows its clock. 2^41 stands in for the current Unix
    // time in milliseconds.
    const MILLIS_MAX: i64 = i64::MAX - (1 << 41);
    match millis {
        ..0 => Err(CommandError::text("ERR timeout is negative")),
        0 => Ok(None),
        1..=MILLIS_MAX => Ok(Some(Duration::from_millis(millis.unsigned_abs()))),
        _ => Err(CommandError::text("ERR timeout is out of range")),
    }
}

/// Describes what a blocking command waits for. Returns `None` if its timeout is invalid.
pub(super) fn wait(kind: CollectionKind, timeout: Option<&Bytes>) -> Option<BlockingWait> {
    Some((kind, parse_timeout(timeout?).ok()?))
}

/// Estimates the extra work of a scan. Each byte of its pattern can be compared with each byte of
/// the value, so the estimate grows with the length of the arguments.
pub(super) fn scan_steps(arguments: &[Bytes]) -> usize {
    arguments.iter().map(Bytes::len).sum()
}

/// Returns whether any argument after a scan's key and cursor is long enough to be a slow pattern.
pub(super) fn has_long_pattern(arguments: &[Bytes]) -> bool {
    arguments.iter().skip(2).any(|option| option.len() > SHORT_PATTERN_BYTES_MAX)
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

/// Implements `SSCAN`, `ZSCAN`, and `HSCAN` for a hash that is a collection.
pub(super) fn scan(
    context: &mut CommandContext<'_>,
    kind: CollectionKind,
    arguments: &[Bytes],
) -> CommandResult {
    let [name, cursor, options @ ..] = arguments else { return Err(SYNTAX) };
    let cursor = parse_cursor(cursor)?;
    let collection = open(context, name, kind)?;

    let is_hash = kind == CollectionKind::Hash;
    let target = if is_hash { ScanTarget::Fields } else { ScanTarget::Members };
    // As in Redis, the scan of a missing key ignores its options, even if they are invalid.
    let options = if collection.exists() { options } else { &[] };
    let options = ScanOptions::parse(options, target)?;

    let count = options.count.clamp(SCAN_ELEMENTS_MIN, ELEMENTS_MAX);
    let (elements, next) = collection.scan(context.view, cursor, count)?;

    let mut replies = Vec::new();
    for element in elements {
        if is_hash && collection.hides(context.view, &element)? {
            continue;
        }

        let mut strings = scanned_strings(kind, &element);
        if !options.has_values {
            strings.truncate(1);
        }
        if let Some(member) = strings.first()
            && options.pattern.matches_with_deadline(member, context.deadline)?
        {
            context.charge(element.payload.len() + strings.len() * size_of::<Reply>())?;
            replies.extend(strings.into_iter().map(Reply::Bulk));
        }
    }

    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(replies)]))
}

/// Returns an element's member, followed by its value or score if it has one.
fn scanned_strings(kind: CollectionKind, element: &Element) -> Vec<Bytes> {
    match kind {
        CollectionKind::Hash => element.fields().collect(),
        CollectionKind::SortedSet => {
            vec![element.payload.clone(), format_double(element.score()).into()]
        }
        _ => vec![element.payload.clone()],
    }
}

/// Copies an element for a reply that is charged for it. A small element would otherwise keep its
/// whole page in memory, and a large one would also keep the store's reservation.
pub(super) fn detached(bytes: Bytes) -> Bytes {
    Bytes::copy_from_slice(&bytes)
}

/// The arguments of `LMPOP`, `ZMPOP` and their blocking forms.
pub(super) struct MultiPop<'a, E> {
    pub(super) names: &'a [Bytes],
    /// The end of the collection from which the elements are popped.
    pub(super) end: E,
    pub(super) count: u64,
}

impl<'a, E> MultiPop<'a, E> {
    pub(super) fn parse(
        arguments: &'a [Bytes],
        mode: PopMode,
        parse_end: impl Fn(&[u8]) -> Result<E, CommandError>,
    ) -> Result<Self, CommandError> {
        let (timeout, arguments) = match (mode, arguments) {
            (PopMode::Blocking, [timeout, rest @ ..]) => (Some(timeout), rest),
            _ => (None, arguments),
        };

        let ([key_count], rest) = split(arguments)?;
        let key_count = parse_at_least(key_count, 1, "ERR numkeys should be greater than 0")?;
        let key_count = usize::try_from(key_count).unwrap_or(usize::MAX);
        let (names, options) = rest.split_at_checked(key_count).ok_or(SYNTAX)?;

        let ([end], options) = split(options)?;
        let end = parse_end(end)?;
        let count = parse_pop_count(options)?;

        // The timeout is the first argument, but errors in the other arguments take precedence.
        if let Some(timeout) = timeout {
            parse_timeout(timeout)?;
        }
        Ok(Self { names, end, count })
    }
}

fn parse_pop_count(options: &[Bytes]) -> Result<u64, CommandError> {
    match options {
        [] => Ok(1),
        [option, count, rest @ ..] if keyword(option) == "count" => {
            let count = parse_at_least(count, 1, "ERR count should be greater than 0")?;
            if rest.is_empty() { Ok(count) } else { Err(SYNTAX) }
        }
        _ => Err(SYNTAX),
    }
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
    let allows_repeats = count < 0;
    let wanted = if allows_repeats && length > 0 {
        count.unsigned_abs()
    } else {
        length.min(count.unsigned_abs())
    };

    if wanted > (REPLIES_BYTES_MAX / size_of::<Reply>()) as u64 {
        return Err(REPLY_TOO_LARGE);
    }
    context.charge(wanted as usize * size_of::<u64>())?;

    Ok(if allows_repeats {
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
                if count.is_some_and(|count| count.abs() > i64::MAX / 2) {
                    return Err(CommandError::text("ERR value is out of range"));
                }
                Ok(Self { count, columns: 2 })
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
        let expired = collection.expired_ranks(context.view)?;
        let expired_count = expired.end - expired.start;

        let mut replies = Vec::new();
        for live_rank in self.ranks(context, collection.len() - expired_count)? {
            context.check_deadline()?;
            // The expired fields of a hash form one range of ranks, which the sample steps over.
            let rank =
                if live_rank < expired.start { live_rank } else { live_rank + expired_count };
            let element = collection.get(context.view, rank)?;
            for reply in columns(element).into_iter().take(self.columns) {
                context.charge(reply.memory_bytes())?;
                replies.push(reply);
            }
        }

        Ok(self.reply(replies))
    }

    pub(super) fn reply(self, mut replies: Vec<Reply>) -> Reply {
        if self.count.is_none() {
            return replies.pop().unwrap_or(Reply::Null);
        }
        if self.columns == 1 { Reply::Array(replies) } else { Reply::Pairs(replies) }
    }
}
