//! Delivers entries to a consumer, and records them as *pending* until they are acknowledged. An
//! entry's *rank* is its index in the stream, counted from 0.
//!
//! A command creates a `Delivery`, calls `read_new`, `read_history` or `claim`, and then calls
//! `finish`, which saves the group and the consumer.

use kvstore_service::{Collection, Consumer, ConsumerGroup, PendingEntry};

use super::{common::now, pending_scan::PendingScan};
use crate::{
    commands::{
        collections::{ranks::Direction::Forward, reply_limit::ReplyLimit},
        streams::{ids::id_reply, ranges::entry_reply},
    },
    error::CommandError,
    handler::command::CommandContext,
    limits::{CONSUMER_LEASE_MS, CONSUMER_SEEN_INTERVAL_MS},
    protocol::reply::Reply,
};

/// The memory that is charged for the reply to a pending entry that has been deleted.
const DELETED_ENTRY_REPLY_BYTES: usize = 4 * size_of::<Reply>();

/// A consumer that is receiving entries.
pub(super) struct Delivery<'s> {
    pub(super) stream: &'s mut Collection,
    pub(super) group: ConsumerGroup,
    pub(super) consumer: Consumer,
    pub(super) replies: Vec<Reply>,
    /// Whether the group's position or its pending entries have changed, so that it must be saved.
    pub(super) is_changed: bool,
}

impl<'s> Delivery<'s> {
    pub(super) fn new(
        context: &mut CommandContext<'_>,
        stream: &'s mut Collection,
        group: ConsumerGroup,
        consumer: &[u8],
    ) -> Result<Self, CommandError> {
        let consumer = stream.groups(context.view).consumer_or_new(&group, consumer)?;
        Ok(Self { stream, group, consumer, replies: Vec::new(), is_changed: false })
    }

    /// Returns the number of entries in the reply so far.
    pub(super) fn reply_len(&self) -> usize {
        self.replies.len()
    }

    /// Delivers again up to `count` of the consumer's pending entries whose IDs exceed `after`.
    pub(super) fn read_history(
        &mut self,
        context: &mut CommandContext<'_>,
        after: u128,
        count: u64,
        limit: &mut ReplyLimit,
    ) -> Result<(), CommandError> {
        let mut scan = PendingScan::new(after.checked_add(1));

        while (self.replies.len() as u64) < count
            && let Some(PendingEntry { id, deliveries, .. }) =
                scan.next(context, self.stream, &mut self.group, Some(&mut self.consumer))?
        {
            let Some(rank) = self.rank(context, id)? else {
                context.charge(DELETED_ENTRY_REPLY_BYTES)?;
                self.replies.push(Reply::Array(vec![id_reply(id), Reply::NullArray]));
                continue;
            };

            let fits = self.add_entry(context, rank, limit)?;
            if !fits {
                break;
            }
            self.assign(context, id, now(context), deliveries.saturating_add(1))?;
        }

        Ok(())
    }

    /// Saves the group and the consumer if necessary, and returns the delivered entries.
    pub(super) fn finish(
        mut self,
        context: &mut CommandContext<'_>,
    ) -> Result<Vec<Reply>, CommandError> {
        let last_seen = self.consumer.seen_time;
        let idle = now(context).saturating_sub(last_seen);
        let is_new = last_seen == 0;

        // A polling consumer without pending entries is recorded as seen `CONSUMER_LEASE_MS` in the
        // future. Until then, `idle` is 0 for its polls, so they need no write, and the consumer
        // does not look idle in between.
        let is_only_polling = !self.is_changed && !is_new && self.consumer.pending_count() == 0;
        self.consumer.seen_time = now(context);
        if is_only_polling {
            self.consumer.seen_time += CONSUMER_LEASE_MS;
        }

        let mut groups = self.stream.groups(context.view);
        if self.is_changed {
            groups.save_group(&self.group)?;
        }
        if self.is_changed || idle >= CONSUMER_SEEN_INTERVAL_MS {
            groups.save_consumer(&self.consumer)?;
        }

        Ok(self.replies)
    }

    /// Adds a pending entry to the reply, and returns `false` if it does not fit.
    pub(super) fn add_entry(
        &mut self,
        context: &mut CommandContext<'_>,
        rank: u64,
        limit: &mut ReplyLimit,
    ) -> Result<bool, CommandError> {
        let mut entries = limit
            .read(context, self.stream, rank..rank + 1, Forward, |entry| [entry_reply(&entry)])?;
        let Some(entry) = entries.pop() else { return Ok(false) };

        self.replies.push(entry);
        Ok(true)
    }

    /// Returns the rank of an entry, or `None` if the stream does not contain it.
    pub(super) fn rank(
        &self,
        context: &mut CommandContext<'_>,
        id: u128,
    ) -> Result<Option<u64>, CommandError> {
        // These calls count the IDs below `id` and the IDs up to and including `id`, so the results
        // differ only if the entry exists.
        let rank = self.stream.rank_of(context.view, id)?;
        let next_rank = self.stream.rank_after(context.view, id)?;
        Ok((rank < next_rank).then_some(rank))
    }

    /// Records an entry as pending for the consumer.
    pub(super) fn assign(
        &mut self,
        context: &mut CommandContext<'_>,
        id: u128,
        delivery_time: u64,
        deliveries: u64,
    ) -> Result<(), CommandError> {
        self.is_changed = true;
        let mut groups = self.stream.groups(context.view);
        Ok(groups.assign((&mut self.group, &mut self.consumer), id, (delivery_time, deliveries))?)
    }
}
