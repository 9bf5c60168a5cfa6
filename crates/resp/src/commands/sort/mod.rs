//! Implements `SORT` and `SORT_RO`, which take four steps:
//!
//! 1. Read the elements of a list, set or sorted set.
//! 2. Order them, and keep the range that `LIMIT` selects (`order.rs`).
//! 3. Replace each element with the values that the `GET` patterns name (`patterns.rs`).
//! 4. Return the result, or store it as a list.
//!
//! The elements, their weights and the values are charged to the reply budget while they are in use.

mod options;
mod order;
mod patterns;

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::RejectionReason;
use kvstore_structures::{Collection, Element};
use kvstore_types::{
    CollectionKind::{self, List, Set, SortedSet},
    Projection,
};

use self::{
    options::{SortBy, SortCommand, SortOptions},
    order::{Comparison, SortOrder},
    patterns::Pattern,
};
use super::{
    collections::{
        range_replies::detached,
        ranks::Direction::{self, Forward, Reverse},
        store,
    },
    lists::NO_SORT_KEY,
};
use crate::{
    error::{CommandError, WRONG_TYPE},
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    limits::INLINE_SORT_VALUES_MAX,
    protocol::reply::Reply,
};

const TOO_LARGE: CommandError = CommandError::Limit(
    "the elements and the keys that SORT reads do not fit into memory; sort fewer elements, or raise \
     --memory-mb",
);

pub(super) fn sort(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    run(context, SortCommand::Sort, arguments)
}

pub(super) fn sort_ro(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    run(context, SortCommand::SortReadOnly, arguments)
}

/// Returns whether a call has a `BY` or `GET` pattern that names keys.
pub(super) fn has_key_patterns(arguments: &[Bytes]) -> bool {
    valid_options(arguments).is_some_and(|options| options.has_key_patterns())
}

/// Returns whether a call of `SORT` is valid and has no `STORE`.
pub(super) fn only_reads(arguments: &[Bytes]) -> bool {
    valid_options(arguments).is_some_and(|options| options.destination.is_none())
}

fn valid_options(arguments: &[Bytes]) -> Option<SortOptions<'_>> {
    let (_source, options) = arguments.split_first()?;
    SortOptions::parse(SortCommand::Sort, options).ok()
}

fn run(
    context: &mut CommandContext<'_>,
    command: SortCommand,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let options = SortOptions::parse(command, options)?;
    let memory_before = context.state.meter.bytes();

    let reply = execute(context, name, &options).map_err(|error| classify(context, error))?;

    // Only the reply outlives the command.
    context.state.meter.release_to(memory_before + reply.memory_bytes());
    Ok(reply)
}

fn execute(
    context: &mut CommandContext<'_>,
    name: &[u8],
    options: &SortOptions<'_>,
) -> CommandResult {
    // Weights count as memory for replies, but a smaller reply would not help.
    let elements = match select(context, name, options) {
        Err(error) if error.is_reply_too_large() => return Err(TOO_LARGE),
        selected => selected?,
    };
    let values = values_of(context, &elements, &options.outputs)?;

    match options.destination {
        Some(destination) => store_list(context, destination, values),
        None => Ok(Reply::Array(values.into_iter().map(Reply::from).collect())),
    }
}

/// Makes a lack of memory a permanent error if this command has used most of the budget itself,
/// because a retry would fail in the same way.
fn classify(context: &mut CommandContext<'_>, error: CommandError) -> CommandError {
    if error.is_too_large_to_read() {
        return TOO_LARGE;
    }
    if error.reason() != Some(RejectionReason::MemoryFull) {
        return error;
    }

    let used_bytes = context.state.meter.bytes() + context.view.memory_bytes();
    if used_bytes as u64 <= context.node.reply_budget.limit() / 2 {
        return error;
    }

    context.view.take_memory_failure();
    TOO_LARGE
}

/// Returns the elements within `LIMIT`, in their final order.
fn select(
    context: &mut CommandContext<'_>,
    name: &[u8],
    options: &SortOptions<'_>,
) -> Result<Vec<Bytes>, CommandError> {
    let (source, kind) = open_source(context, name)?;
    let length = source.len();
    let selected = options.limit.positions(length);

    let order = order_of(context, kind, options);
    let element_count = if order.is_some() { length } else { selected.end - selected.start };
    if element_count.saturating_mul(options.outputs.len() as u64) > INLINE_SORT_VALUES_MAX {
        context.view.require_thread()?;
    }

    if let Some(order) = order {
        return order.sort(context, &source, selected);
    }

    // A set has no order that `DESC` could reverse.
    if options.direction == Forward || kind == Set {
        read_elements(context, &source, selected, Forward)
    } else {
        read_elements(context, &source, length - selected.end..length - selected.start, Reverse)
    }
}

/// Opens a list, set or sorted set. A missing key is an empty list.
fn open_source(
    context: &mut CommandContext<'_>,
    name: &[u8],
) -> Result<(Collection, CollectionKind), CommandError> {
    let key = context.key(name)?;
    let kind = match context.view.get_live(&key, Projection::Full)? {
        None => List,
        Some(content) => match CollectionKind::of(content.media_type.as_ref()) {
            Some(kind @ (List | Set | SortedSet)) => kind,
            _ => return Err(WRONG_TYPE),
        },
    };

    Ok((Collection::open(context.view, key, kind)?, kind))
}

/// Returns `None` if the elements keep the order of their collection.
fn order_of<'a>(
    context: &CommandContext<'_>,
    kind: CollectionKind,
    options: &SortOptions<'a>,
) -> Option<SortOrder<'a>> {
    let direction = options.direction;

    // Redis promises a repeatable order for a set if the result can end up in a write.
    let may_be_written = options.destination.is_some() || context.state.operation.is_in_script();
    match options.by {
        SortBy::Weights(weights) => {
            Some(SortOrder { weights, comparison: options.comparison, direction })
        }
        SortBy::Nothing if kind == Set && may_be_written => {
            Some(SortOrder { weights: Pattern::Element, comparison: Comparison::Bytes, direction })
        }
        SortBy::Nothing => None,
    }
}

fn read_elements(
    context: &mut CommandContext<'_>,
    source: &Collection,
    ranks: Range<u64>,
    direction: Direction,
) -> Result<Vec<Bytes>, CommandError> {
    let CommandContext { view, state, node, deadline, .. } = context;
    let mut elements = Vec::new();

    source.visit(view, ranks, direction.is_reverse(), |_, element| {
        deadline.check()?;
        state.meter.add(&node.reply_budget, size_of::<Bytes>() + element.payload.len())?;
        elements.push(detached(element.payload));
        Ok::<_, CommandError>(true)
    })?;
    Ok(elements)
}

/// Returns the value of each pattern for the first element, then for the second, and so on.
fn values_of(
    context: &mut CommandContext<'_>,
    elements: &[Bytes],
    outputs: &[Pattern<'_>],
) -> Result<Vec<Option<Bytes>>, CommandError> {
    let mut columns = Vec::with_capacity(outputs.len());
    for pattern in outputs {
        columns.push(pattern.look_up(context, elements)?.into_iter());
    }

    let mut values = Vec::with_capacity(elements.len() * outputs.len());
    for _ in elements {
        values.extend(columns.iter_mut().filter_map(Iterator::next));
    }
    Ok(values)
}

/// Replaces the destination with a list, in which a missing value is an empty string.
fn store_list(
    context: &mut CommandContext<'_>,
    destination: &[u8],
    values: Vec<Option<Bytes>>,
) -> CommandResult {
    let elements =
        values.into_iter().map(|value| Element::new(NO_SORT_KEY, value.unwrap_or_default()));
    store(context, destination, List, elements)
}
