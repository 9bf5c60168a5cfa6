//! Ends a reply before it grows too large, for a client that reads a stream or pops elements in a
//! loop. Such a client asks again for the rest, so a backlog of any size arrives in pieces. The size
//! depends on the server's settings, and not on the memory that is free.
//!
//! One `ReplyLimit` covers all keys of a command. It ends the reply when the bytes, the number of
//! elements or the time run out, but never before the first element of a key.

use std::{
    ops::{ControlFlow, Range},
    time::Instant,
};

use kvstore_structures::{Collection, Element};

use super::{multi_pop::PopMode, range_replies::replies_while, ranks::Direction};
use crate::{
    error::CommandError,
    handler::command::CommandContext,
    limits::{BACKLOG_REPLY_BYTES_MAX, COUNTED_REPLY_BYTES_MAX, COUNTED_REPLY_ELEMENTS_MAX},
    protocol::reply::Reply,
};

/// A reply to a read with a count may use the reply budget divided by this number.
const COUNTED_REPLIES_PER_BUDGET: u64 = 2;
/// A reply to a read without a count may use the reply budget divided by this number.
const BACKLOG_REPLIES_PER_BUDGET: u64 = 12;

#[derive(Clone, Copy)]
pub(crate) struct ReplyLimit {
    bytes_left: usize,
    elements_left: usize,
    /// With a slow disk or database, the reply ends at this time.
    end: Option<Instant>,
    /// Whether the current key has no element in the reply yet. Its first element ignores the
    /// limit.
    is_new_key: bool,
}

impl ReplyLimit {
    /// For commands whose clients take a short reply for a complete one.
    pub(crate) const NONE: Self =
        Self { bytes_left: usize::MAX, elements_left: usize::MAX, end: None, is_new_key: true };

    /// For a client that has said how much it wants. It gets as much of that as a reply can hold.
    pub(crate) fn large(context: &CommandContext<'_>) -> Self {
        Self::new(context, COUNTED_REPLY_BYTES_MAX, COUNTED_REPLIES_PER_BUDGET)
    }

    /// For a read of new stream entries. `count` is `u64::MAX` if the client gave no count. Such a
    /// read gets a smaller limit, which leaves memory for other consumers.
    pub(crate) fn for_new_entries(context: &CommandContext<'_>, count: u64) -> Self {
        let has_count = count != u64::MAX;
        if has_count {
            Self::large(context)
        } else {
            Self::new(context, BACKLOG_REPLY_BYTES_MAX, BACKLOG_REPLIES_PER_BUDGET)
        }
    }

    /// Continues with another key. Each key gets at least one element, because its client would
    /// otherwise take it to be empty.
    pub(crate) const fn start_key(&mut self) {
        self.is_new_key = true;
    }

    /// Builds the replies for as many elements of a range as fit.
    pub(crate) fn read<const N: usize>(
        &mut self,
        context: &mut CommandContext<'_>,
        collection: &Collection,
        range: Range<u64>,
        direction: Direction,
        mut replies_for: impl FnMut(Element) -> [Reply; N],
    ) -> Result<Vec<Reply>, CommandError> {
        if !self.is_new_key && self.is_reached() {
            return Ok(Vec::new());
        }

        replies_while(context, collection, range, direction, |element, replies| {
            let added = replies_for(element);
            let bytes: usize = added.iter().map(Reply::memory_bytes).sum();
            if self.is_new_key || bytes <= self.bytes_left {
                replies.extend(added);
            }

            // An element that did not fit leaves `bytes_left` at 0, which ends the reply before any
            // later element can be added.
            self.is_new_key = false;
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            self.elements_left = self.elements_left.saturating_sub(1);
            Ok(if self.is_reached() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })
    }

    fn new(context: &CommandContext<'_>, bytes_max: usize, replies_per_budget: u64) -> Self {
        // The next command of a block or script may rely on this one having read everything.
        if context.state.operation.is_compound() {
            return Self::NONE;
        }

        let budget_share = (context.node.reply_budget.limit() / replies_per_budget) as usize;
        Self {
            bytes_left: bytes_max.min(budget_share),
            elements_left: COUNTED_REPLY_ELEMENTS_MAX,
            end: Some(Instant::now() + context.node.service.limits().time.transaction / 2),
            is_new_key: true,
        }
    }

    fn is_reached(&self) -> bool {
        self.bytes_left == 0
            || self.elements_left == 0
            || self.end.is_some_and(|end| Instant::now() > end)
    }
}

impl PopMode {
    pub(crate) fn reply_limit(self, context: &CommandContext<'_>) -> ReplyLimit {
        match self {
            Self::Immediate => ReplyLimit::NONE,
            Self::Blocking => ReplyLimit::large(context),
        }
    }
}
