//! Helpers that the commands for consumer groups share.

use kvstore_service::{Collection, Consumer, ConsumerGroup, PendingEntry};

use crate::{
    error::{CommandError, display_bytes},
    handler::command::CommandContext,
};

pub(super) const fn now(context: &CommandContext<'_>) -> u64 {
    context.now_ms().unsigned_abs()
}

/// Returns a group, or the error of the commands that do not distinguish a missing key.
pub(super) fn find_group(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    [key, name]: [&[u8]; 2],
    suffix: &str,
) -> Result<ConsumerGroup, CommandError> {
    stream.groups(context.view).group(name)?.ok_or_else(|| {
        let (key, name) = (display_bytes(key), display_bytes(name));
        format!("NOGROUP No such key '{key}' or consumer group '{name}'{suffix}").into()
    })
}

pub(super) fn no_such_group(key: &[u8], name: &[u8]) -> CommandError {
    let (key, name) = (display_bytes(key), display_bytes(name));
    format!("NOGROUP No such consumer group '{name}' for key name '{key}'").into()
}

pub(super) fn subcommand_syntax(command: &str, subcommand: &[u8]) -> CommandError {
    let name = display_bytes(subcommand);
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.")
        .into()
}

/// Iterates over pending entries while a command changes them. It reads growing batches, so that a
/// command that stops early reads little.
pub(super) struct PendingScan {
    from: Option<u128>,
    batch: std::vec::IntoIter<PendingEntry>,
    batch_len: u64,
}

impl PendingScan {
    pub(super) fn new(from: Option<u128>) -> Self {
        Self { from, batch: Default::default(), batch_len: 1 }
    }

    pub(super) fn next(
        &mut self,
        context: &mut CommandContext<'_>,
        stream: &mut Collection,
        list: (&mut ConsumerGroup, Option<&mut Consumer>),
    ) -> Result<Option<PendingEntry>, CommandError> {
        if let (0, Some(from)) = (self.batch.len(), self.from) {
            context.check_deadline()?;
            self.batch_len = self.batch_len.saturating_mul(4);
            let batch = stream.groups(context.view).pending(list, from, self.batch_len)?;
            self.from = batch.last().and_then(|last| last.id.checked_add(1));
            self.batch = batch.into_iter();
        }

        Ok(self.batch.next())
    }
}

pub(super) fn first_id(
    context: &mut CommandContext<'_>,
    stream: &Collection,
) -> Result<u128, CommandError> {
    Ok(if stream.is_empty() { 0 } else { stream.get(context.view, 0)?.sort_key })
}

/// Returns the number of entries that were ever added up to `id`, in the cases in which Redis knows
/// it. `counted` is a group's own count, which a later deletion makes unreliable.
pub(super) fn entries_up_to(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    id: u128,
    counted: Option<u64>,
) -> Result<Option<u64>, CommandError> {
    let (added, deleted) = (stream.counters().entries_added, stream.counters().max_deleted_id);
    if added == 0 {
        return Ok(Some(0));
    }
    if counted.is_some() && deleted < id {
        return Ok(counted);
    }

    let first = first_id(context, stream)?;
    let has_gaps = !stream.is_empty() && deleted >= first;
    Ok(match counted {
        Some(_) if !has_gaps => counted,
        _ if id > stream.last_id() => None,
        _ if id == stream.last_id() || stream.is_empty() => Some(added),
        _ => (!has_gaps && id <= first)
            .then(|| added.saturating_sub(stream.len()) + u64::from(id == first)),
    })
}
