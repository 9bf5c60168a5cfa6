//! Numbers the entries of a stream in the order in which they were added, from which a group's
//! `entries-read` and `lag` follow. As in Redis, removals can make a number unknown.
//!
//! A trim removes the oldest entries, so the number of the first remaining entry is still known.
//! `XDEL` can leave a *gap* among the stored entries, and the stream records only the highest
//! deleted ID.

use kvstore_structures::Collection;

use crate::{error::CommandError, handler::command::CommandContext};

/// Returns the number of entries that were ever added up to and including `id`, if it is known.
/// `counted` is the group's own count, which is used if no gap can have falsified it.
pub(super) fn entries_up_to(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    id: u128,
    counted: Option<u64>,
) -> Result<Option<u64>, CommandError> {
    if stream.counters().entries_added == 0 {
        return Ok(Some(0));
    }

    let has_passed_all_deletions = stream.counters().max_deleted_id < id;
    if counted.is_some() && has_passed_all_deletions {
        return Ok(counted);
    }

    let first_id = first_id(context, stream)?;
    if counted.is_some() && !has_gaps(stream, first_id) {
        return Ok(counted);
    }
    Ok(derive_from_counters(stream, first_id, id))
}

fn has_gaps(stream: &Collection, first_id: u128) -> bool {
    !stream.is_empty() && stream.counters().max_deleted_id >= first_id
}

/// Derives the number of entries up to `id`, which is possible only at the two ends of the stream.
/// For example, if the IDs 1 to 10 were added and 1 to 4 were trimmed, the result is 4 for ID 3,
/// 5 for ID 5, `None` for ID 7 and 10 for ID 10.
fn derive_from_counters(stream: &Collection, first_id: u128, id: u128) -> Option<u64> {
    let added = stream.counters().entries_added;
    if id > stream.last_id() {
        return None;
    }
    if id == stream.last_id() || stream.is_empty() {
        return Some(added);
    }
    if has_gaps(stream, first_id) || id > first_id {
        return None;
    }

    // `id` is at or before the first entry, and every removed entry preceded that entry.
    let before_first = added.saturating_sub(stream.len());
    Some(if id == first_id { before_first + 1 } else { before_first })
}

/// Returns the ID of the stream's first entry, or 0 if the stream is empty.
pub(super) fn first_id(
    context: &mut CommandContext<'_>,
    stream: &Collection,
) -> Result<u128, CommandError> {
    Ok(if stream.is_empty() { 0 } else { stream.get(context.view, 0)?.sort_key })
}
