//! Builds the replies for a range of a collection's elements, and
//! [charges](CommandContext::charge) their memory as they are built.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use kvstore_structures::{Collection, Element};
use kvstore_types::limits::INLINE_VALUE_BYTES_MAX;

use super::ranks::Direction;
use crate::{
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    limits::{ENCODED_ELEMENTS_MAX, SEND_BYTES},
    protocol::reply::{Reply, write_string},
};

/// The maximum number of replies for which space is reserved before a range is read.
const PREALLOCATED_REPLIES_MAX: u64 = 128;

/// A read of a range checks its deadline each time it has visited this many elements.
pub(crate) const DEADLINE_CHECK_ELEMENTS: u32 = 64;

/// The estimated size of the header and the terminator of a bulk string.
const BULK_FRAMING_BYTES: u64 = 10;

/// Returns the payloads in a range of ranks as bulk strings.
pub(crate) fn payloads(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
    direction: Direction,
) -> Result<Vec<Reply>, CommandError> {
    map_range(context, collection, range, direction, |element| [Reply::Bulk(element.payload)])
}

/// Builds the replies for every element in a range of ranks.
pub(crate) fn map_range<R: IntoIterator<Item = Reply>>(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
    direction: Direction,
    replies_for: impl Fn(Element) -> R,
) -> Result<Vec<Reply>, CommandError> {
    replies_while(context, collection, range, direction, |element, replies| {
        replies.extend(replies_for(element));
        Ok(ControlFlow::Continue(()))
    })
}

/// Builds the replies for the elements in a range of ranks, and charges their memory. `add` may
/// append any number of replies for an element, and returns whether to continue.
pub(crate) fn replies_while(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
    direction: Direction,
    mut add: impl FnMut(Element, &mut Vec<Reply>) -> Result<ControlFlow<()>, CommandError>,
) -> Result<Vec<Reply>, CommandError> {
    let CommandContext { view, state, node, deadline, .. } = context;
    let capacity = range.end.saturating_sub(range.start).min(PREALLOCATED_REPLIES_MAX);
    let mut replies = Vec::with_capacity(capacity as usize);
    let mut visited = 0_u32;

    collection.visit(view, range, direction.is_reverse(), |_, mut element| {
        // Copy a large payload, so that the reply does not keep the store's memory reservation.
        if element.payload.len() > INLINE_VALUE_BYTES_MAX {
            element.payload = detached(element.payload);
        }

        visited = visited.wrapping_add(1);
        if visited.is_multiple_of(DEADLINE_CHECK_ELEMENTS) {
            deadline.check()?;
        }

        let before = replies.len();
        let flow = add(element, &mut replies)?;
        let bytes = replies.iter().skip(before).map(Reply::memory_bytes).sum();
        state.meter.add(&node.reply_budget, bytes)?;
        Ok::<_, CommandError>(flow.is_continue())
    })?;

    Ok(replies)
}

/// Returns the payloads in a range of ranks as an array.
pub(crate) fn payload_array(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
) -> CommandResult {
    match encode_payloads(context, collection, range.clone())? {
        Some(reply) => Ok(reply),
        None => payloads(context, collection, range, Direction::Forward).map(Reply::Array),
    }
}

/// Writes payloads directly in the wire format, which avoids one `Reply` for each element. This
/// works only for a short range of small elements in a collection that is stored in pages.
fn encode_payloads(
    context: &mut CommandContext<'_>,
    collection: &Collection,
    range: Range<u64>,
) -> Result<Option<Reply>, CommandError> {
    let count = range.end.saturating_sub(range.start);
    if count == 0 || count > ENCODED_ELEMENTS_MAX {
        return Ok(None);
    }
    let Some(paged_bytes) = collection.paged_bytes() else { return Ok(None) };
    let Some(average_bytes) = paged_bytes.checked_div(collection.len()) else { return Ok(None) };

    let capacity = ((average_bytes + BULK_FRAMING_BYTES) * count).min(SEND_BYTES as u64);
    let mut encoded = Vec::with_capacity(capacity as usize);
    let are_all_small = collection
        .visit_small(context.view, range, |payload| write_string(&mut encoded, payload))?;
    if !are_all_small {
        return Ok(None);
    }

    context.charge(encoded.len())?;
    Ok(Some(Reply::Strings(count as u32, encoded.into_boxed_slice().into())))
}

/// Copies an element for a reply that is charged for it. A small element would otherwise keep its
/// whole page in memory, and a large one would also keep the store's reservation.
pub(crate) fn detached(bytes: Bytes) -> Bytes {
    Bytes::copy_from_slice(&bytes)
}
