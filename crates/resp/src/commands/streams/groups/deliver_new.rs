//! Delivers the entries that a group has not read yet, for `XREADGROUP` with the ID `>`. An entry's
//! *rank* is its index in the stream, counted from 0.

use super::{common::now, delivery::Delivery, entry_numbers::entries_up_to};
use crate::{
    commands::{
        collections::{
            ranks::{Direction::Forward, take},
            reply_limit::ReplyLimit,
        },
        streams::ranges::entry_reply,
    },
    error::CommandError,
    handler::command::CommandContext,
    limits::DELIVERY_STEP_ENTRIES,
};

impl Delivery<'_> {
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
}
