//! Delivers entries to a consumer, and records them as pending.
//!
//! A command creates a [`Delivery`], and calls `read_new` for the ID `>` of `XREADGROUP`,
//! `read_history` for any other ID, or `claim` for `XCLAIM` and `XAUTOCLAIM`. It then calls
//! `finish`, which saves the group and the consumer.

use kvstore_structures::{Collection, Consumer, ConsumerGroup, PendingEntry};

use super::{common::now, entry_numbers::entries_up_to, pending_scan::PendingScan};
use crate::{
    commands::{
        collections::{
            ranks::{Direction::Forward, take},
            reply_limit::ReplyLimit,
        },
        streams::{ids::id_reply, ranges::entry_reply},
    },
    error::CommandError,
    handler::command::CommandContext,
    limits::{CONSUMER_LEASE_MS, CONSUMER_SEEN_INTERVAL_MS, DELIVERY_STEP_ENTRIES},
    protocol::{numbers::integer, reply::Reply},
};

/// The memory that is charged for the reply to a pending entry that has been deleted.
const DELETED_ENTRY_REPLY_BYTES: usize = 4 * size_of::<Reply>();
/// The memory that is charged for a reply that is only an ID.
pub(super) const ID_REPLY_BYTES: usize = 2 * size_of::<Reply>();

/// A consumer that is receiving entries.
pub(super) struct Delivery<'s> {
    stream: &'s mut Collection,
    group: ConsumerGroup,
    consumer: Consumer,
    replies: Vec<Reply>,
    /// Whether the group's position or its pending entries have changed, so that it must be saved.
    is_changed: bool,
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

    /// Delivers up to `count` entries that the group has not read yet.
    pub(super) fn read_new(
        &mut self,
        context: &mut CommandContext<'_>,
        count: u64,
        no_ack: bool,
        limit: &mut ReplyLimit,
    ) -> Result<(), CommandError> {
        if self.group.last_delivered_id >= self.stream.last_id() {
            return Ok(());
        }

        let first_unread = self.stream.rank_after(context.view, self.group.last_delivered_id)?;
        let unread = take(first_unread..self.stream.len(), count, Forward);

        // Reading and recording alternate, so that the time limit covers both.
        for start in unread.clone().step_by(DELIVERY_STEP_ENTRIES) {
            let range = take(start..unread.end, DELIVERY_STEP_ENTRIES as u64, Forward);
            let mut ids = Vec::new();
            let replies = limit.read(context, self.stream, range, Forward, |entry| {
                ids.push(entry.sort_key);
                [entry_reply(&entry)]
            })?;

            // The last entry that was read may not have fit into the reply.
            ids.truncate(replies.len());
            self.replies.extend(replies);
            self.record_new(context, &ids, start, no_ack)?;

            let is_last_step = ids.len() < DELIVERY_STEP_ENTRIES;
            if is_last_step {
                break;
            }
        }

        Ok(())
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

    /// Transfers an entry to the consumer. `pending` is `None` if `FORCE` claims an entry that is
    /// not pending.
    pub(super) fn claim(
        &mut self,
        context: &mut CommandContext<'_>,
        id: u128,
        pending: Option<PendingEntry>,
        options: &mut ClaimOptions,
    ) -> Result<ClaimOutcome, CommandError> {
        let Some(rank) = self.rank(context, id)? else {
            let owners = (&mut self.group, Some(&mut self.consumer));
            self.is_changed |= self.stream.groups(context.view).acknowledge(owners, id)?;
            return Ok(ClaimOutcome::Deleted);
        };

        if let Some(entry) = pending
            && now(context).saturating_sub(entry.delivery_time) < options.min_idle
        {
            return Ok(ClaimOutcome::Done);
        }

        if options.just_id {
            context.charge(ID_REPLY_BYTES)?;
            self.replies.push(id_reply(id));
        } else {
            let fits = self.add_entry(context, rank, &mut options.limit)?;
            if !fits {
                return Ok(ClaimOutcome::ReplyFull);
            }
        }

        self.assign(context, id, options.delivery_time, options.deliveries_after_claim(pending))?;
        self.consumer.active_time = Some(now(context));
        Ok(ClaimOutcome::Done)
    }

    pub(super) fn find_pending(
        &mut self,
        context: &mut CommandContext<'_>,
        id: u128,
    ) -> Result<Option<PendingEntry>, CommandError> {
        Ok(self.stream.groups(context.view).find_pending(&mut self.group, id)?)
    }

    /// Continues a scan of the pending entries of the whole group.
    pub(super) fn next_pending(
        &mut self,
        context: &mut CommandContext<'_>,
        scan: &mut PendingScan,
    ) -> Result<Option<PendingEntry>, CommandError> {
        let only_consumer = None;
        scan.next(context, self.stream, &mut self.group, only_consumer)
    }

    /// Moves the group's position forward to `id`, unless it is already there or further.
    pub(super) fn advance_to(&mut self, id: u128) {
        if id > self.group.last_delivered_id {
            self.group.last_delivered_id = id;
            self.is_changed = true;
        }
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

    /// Advances the group past these consecutive entries, which start at `first_rank`.
    fn record_new(
        &mut self,
        context: &mut CommandContext<'_>,
        ids: &[u128],
        first_rank: u64,
        no_ack: bool,
    ) -> Result<(), CommandError> {
        for (rank, &id) in (first_rank..).zip(ids) {
            // Without a usable count, `entries_up_to` tries to derive one from the stream.
            let counted = self.count_after_next_entry(rank);
            self.group.entries_read = entries_up_to(context, self.stream, id, counted)?;
            self.group.last_delivered_id = id;
            self.is_changed = true;

            if !no_ack {
                self.consumer.active_time = Some(now(context));
                let first_delivery = 1;
                self.assign(context, id, now(context), first_delivery)?;
            }
        }

        Ok(())
    }

    /// Returns the group's `entries_read` plus one, for the entry at `rank`. Returns `None` if that
    /// may be wrong, because entries may have been removed before the group has read them.
    fn count_after_next_entry(&self, rank: u64) -> Option<u64> {
        let may_follow_trim = rank == 0;
        let may_follow_deletion =
            self.stream.counters().max_deleted_id >= self.group.last_delivered_id;
        if may_follow_trim || may_follow_deletion {
            return None;
        }
        Some(self.group.entries_read?.saturating_add(1))
    }

    /// Adds a pending entry to the reply, and returns `false` if it does not fit.
    fn add_entry(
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
    fn rank(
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
    fn assign(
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

pub(super) struct ClaimOptions {
    min_idle: u64,
    pub(super) delivery_time: u64,
    /// Replaces the delivery count of each claimed entry.
    pub(super) deliveries: Option<u64>,
    pub(super) just_id: bool,
    pub(super) limit: ReplyLimit,
}

pub(super) enum ClaimOutcome {
    /// The entry was claimed, unless it had not been idle for long enough.
    Done,
    /// The entry has been deleted from the stream, so it has stopped being pending.
    Deleted,
    ReplyFull,
}

impl ClaimOptions {
    pub(super) fn new(
        context: &CommandContext<'_>,
        min_idle: &[u8],
        command: &str,
    ) -> Result<Self, CommandError> {
        let min_idle = integer(min_idle)
            .ok_or_else(|| format!("ERR Invalid min-idle-time argument for {command}"))?;

        Ok(Self {
            min_idle: min_idle.max(0).unsigned_abs(),
            delivery_time: now(context),
            deliveries: None,
            just_id: false,
            limit: ReplyLimit::NONE,
        })
    }

    /// Returns the delivery count of an entry after it has been claimed.
    fn deliveries_after_claim(&self, pending: Option<PendingEntry>) -> u64 {
        if let Some(deliveries) = self.deliveries {
            return deliveries;
        }

        // As in Redis, an entry that `FORCE` makes pending starts with one delivery.
        let previous = pending.map_or(1, |entry| entry.deliveries);
        if self.just_id { previous } else { previous.saturating_add(1) }
    }
}
