//! Helpers that the commands for consumer groups share.

use kvstore_service::{Collection, Consumer, ConsumerGroup, PendingEntry};

use crate::{
    error::{CommandError, display_bytes},
    handler::command::CommandContext,
};

/// Returns the current time in Unix milliseconds.
pub(super) const fn now(context: &CommandContext<'_>) -> u64 {
    context.now_ms().unsigned_abs()
}

/// Returns a group. A missing key and a missing group get the same error, which ends with `suffix`.
pub(super) fn find_group(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    [key, name]: [&[u8]; 2],
    suffix: &str,
) -> Result<ConsumerGroup, CommandError> {
    stream.groups(context.view).group(name)?.ok_or_else(|| {
        let key = display_bytes(key);
        let name = display_bytes(name);
        format!("NOGROUP No such key '{key}' or consumer group '{name}'{suffix}").into()
    })
}

pub(super) fn no_such_group(key: &[u8], name: &[u8]) -> CommandError {
    let key = display_bytes(key);
    let name = display_bytes(name);
    format!("NOGROUP No such consumer group '{name}' for key name '{key}'").into()
}

pub(super) fn subcommand_syntax(command: &str, subcommand: &[u8]) -> CommandError {
    let name = display_bytes(subcommand);
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.")
        .into()
}

/// Each batch of a [`PendingScan`] is this many times as long as the previous one.
const BATCH_GROWTH_FACTOR: u64 = 4;

/// Iterates over *pending* entries, which were delivered but not acknowledged, while a command
/// changes them. It reads growing batches, so that a command that stops early reads little.
pub(super) struct PendingScan {
    /// The ID at which the next batch starts, or `None` after the last batch.
    from: Option<u128>,
    batch: std::vec::IntoIter<PendingEntry>,
    batch_len: u64,
}

impl PendingScan {
    pub(super) fn new(from: Option<u128>) -> Self {
        Self { from, batch: Default::default(), batch_len: 1 }
    }

    /// Returns the next pending entry of the consumer, or of the whole group without a consumer.
    pub(super) fn next(
        &mut self,
        context: &mut CommandContext<'_>,
        stream: &mut Collection,
        group: &mut ConsumerGroup,
        consumer: Option<&mut Consumer>,
    ) -> Result<Option<PendingEntry>, CommandError> {
        if self.batch.len() == 0
            && let Some(from) = self.from
        {
            context.check_deadline()?;
            self.batch_len = self.batch_len.saturating_mul(BATCH_GROWTH_FACTOR);
            let batch =
                stream.groups(context.view).pending((group, consumer), from, self.batch_len)?;
            self.from = batch.last().and_then(|last| last.id.checked_add(1));
            self.batch = batch.into_iter();
        }

        Ok(self.batch.next())
    }
}

/// Returns the ID of the stream's first entry, or 0 if the stream is empty.
pub(super) fn first_id(
    context: &mut CommandContext<'_>,
    stream: &Collection,
) -> Result<u128, CommandError> {
    Ok(if stream.is_empty() { 0 } else { stream.get(context.view, 0)?.sort_key })
}

/// Returns the number of entries that were ever added up to and including `id`, or `None` in the
/// cases in which Redis does not know it. `counted` is the group's own count. That count is
/// unreliable if `XDEL` has left a gap that the group has not passed.
///
/// Two kinds of removal matter. A trim removes the oldest entries, so the number before the first
/// entry is still known. `XDEL` can leave a *gap* among the stored entries, and only the highest
/// deleted ID is recorded. For example, if the IDs 1 to 10 were added and 1 to 4 were trimmed, the
/// result without `counted` is 4 for ID 3, 5 for ID 5, `None` for ID 7 and 10 for ID 10.
pub(super) fn entries_up_to(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    id: u128,
    counted: Option<u64>,
) -> Result<Option<u64>, CommandError> {
    let added = stream.counters().entries_added;
    let max_deleted_id = stream.counters().max_deleted_id;
    if added == 0 {
        return Ok(Some(0));
    }

    // The group has passed every entry that `XDEL` has deleted, so its count is reliable.
    if counted.is_some() && max_deleted_id < id {
        return Ok(counted);
    }

    let first_id = first_id(context, stream)?;
    let has_gaps = !stream.is_empty() && max_deleted_id >= first_id;
    // The group may not have passed the deleted entries, but none is among the stored ones.
    if counted.is_some() && !has_gaps {
        return Ok(counted);
    }

    // Without a reliable count, the number is known only at the two ends of the stream.
    if id > stream.last_id() {
        return Ok(None);
    }
    if id == stream.last_id() || stream.is_empty() {
        return Ok(Some(added));
    }
    // IDs are not consecutive, so an ID after the first entry does not reveal its number. With
    // a gap, some removed entries did not precede the first entry, and their number is unknown.
    if has_gaps || id > first_id {
        return Ok(None);
    }

    // `id` is at or before the first entry, and every removed entry preceded that entry.
    let before_first = added.saturating_sub(stream.len());
    Ok(Some(if id == first_id { before_first + 1 } else { before_first }))
}
