//! Transfers one pending entry to another consumer, for `XCLAIM` and `XAUTOCLAIM`. An entry is
//! *pending* from its delivery until it is acknowledged.

use kvstore_service::PendingEntry;

use super::{common::now, delivery::Delivery, pending_scan::PendingScan};
use crate::{
    commands::{collections::reply_limit::ReplyLimit, streams::ids::id_reply},
    error::CommandError,
    handler::command::CommandContext,
    protocol::{numbers::integer, reply::Reply},
};

/// The memory that is charged for a reply that is only an ID.
pub(super) const ID_REPLY_BYTES: usize = 2 * size_of::<Reply>();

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

impl Delivery<'_> {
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
