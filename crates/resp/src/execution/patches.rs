//! Runs a command as a *patch* after its transaction has kept conflicting. A patch is an increment
//! or a TTL change that the store applies itself, so it cannot conflict. A counter that several
//! PostgreSQL nodes share needs this, because the slowest node could otherwise lose every conflict.
//!
//! The transaction first retries once with a turn on its key. On such a counter, that is at least twice
//! as fast as a patch after the first conflict.

use kvstore_service::{BatchItemOutcome, BatchOutcome, Session};
use kvstore_types::{Edit, Patch, PatchError};

use super::operation::Operations;
use crate::{
    data::databases::DatabaseNumber,
    error::{NOT_INTEGER, OVERFLOW},
    handler::{arguments::parse_integer, command::CommandResult},
    protocol::reply::Reply,
};

/// Returns the key name and a patch with the same effect as the only command, if its arguments
/// allow one.
pub(super) fn equivalent_patch<'c>(
    session: &Session<'_>,
    operations: &'c Operations,
) -> Option<(&'c [u8], Patch)> {
    let call = operations.single_call()?;
    let to_patch = call.spec.options.patch?;
    let now_ms = session.store_clock().as_micros() / 1_000;
    let (edit, expiry) = to_patch(&call.arguments, now_ms)?;
    let value_bytes_max = session.limits().value_bytes_max;
    Some((call.arguments.first()?, Patch { edit, expiry, value_bytes_max }))
}

pub(super) async fn apply_patch(
    session: &Session<'_>,
    database: DatabaseNumber,
    name: &[u8],
    patch: Patch,
) -> CommandResult {
    let is_increment = patch.edit != Edit::Keep;
    let key = database.key(name)?;

    let outcome = session.patch_key(key, database.long_name(name), patch).await?;
    if is_increment {
        increment_reply(outcome)
    } else {
        Ok(matches!(outcome, BatchOutcome::Committed { .. }).into())
    }
}

fn increment_reply(outcome: BatchOutcome) -> CommandResult {
    match outcome {
        BatchOutcome::Committed { items, .. } => match items.first() {
            Some(BatchItemOutcome::Stored(entry)) => {
                parse_integer(entry.value.as_deref().unwrap_or_default()).map(Reply::Integer)
            }
            _ => Err(NOT_INTEGER),
        },
        BatchOutcome::PatchConflict(conflicts)
            if conflicts.iter().any(|item| item.reason == PatchError::SumTooLarge) =>
        {
            Err(OVERFLOW)
        }
        BatchOutcome::PatchConflict(_) | BatchOutcome::ConditionFailed(_) => Err(NOT_INTEGER),
    }
}
