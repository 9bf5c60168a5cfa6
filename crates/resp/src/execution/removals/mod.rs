//! Removes many keys or elements. A `DEL` is always one commit. A flush or a trim takes several steps
//! if it is too large for one transaction.

mod bulk_delete;
mod flush_task;

use std::sync::Arc;

use kvstore_service::RejectionReason;

use self::{bulk_delete::delete_all, flush_task::flush};
use super::{
    RunContext,
    disconnect::{Abandonment, DisconnectCheck},
    fallback::TransactionOutcome,
    operation::{CommandResults, Operations},
    transaction::TransactionPlan,
};
use crate::{
    error::CommandError,
    handler::{call::CommandCall, command::CommandResult, properties::CommandFlag},
    limits::RETRIES_MAX,
    node::client::ClientSettings,
    protocol::reply::Reply,
};

const NOT_A_SINGLE_COMMAND: CommandError =
    CommandError::text("ERR internal error: only a single command can be run in batches");

/// Only a client that has closed just its sending side can receive this.
const FLUSH_CONTINUES: CommandError = CommandError::text(
    "UNKNOWN the client has closed the connection, so the flush continues in the background",
);

/// Runs a `DEL` of many keys, a `FLUSHDB` or a `FLUSHALL`.
pub(super) async fn delete_many_keys(
    RunContext { node, session, caller }: RunContext<'_>,
    client: &Arc<ClientSettings>,
    call: &CommandCall,
    abandonment: &mut Abandonment,
    is_disconnected: DisconnectCheck<'_>,
) -> CommandResult {
    if call.spec.has(CommandFlag::Deletes) {
        return delete_all(session, caller, client, call).await;
    }

    call.spec.check_flush(client)?;
    let flushing = flush(node, caller, client, call);
    let result = abandonment.while_connected(is_disconnected, flushing).await;
    if abandonment.has_happened() { Err(FLUSH_CONTINUES) } else { result }
}

/// Repeats a command such as `LTRIM` until it has removed its whole range of elements.
pub(super) async fn remove_in_batches(
    context: RunContext<'_>,
    client: &mut Arc<ClientSettings>,
    operations: &Operations,
) -> CommandResult {
    let mut call = operations.single_call().ok_or(NOT_A_SINGLE_COMMAND)?.clone();
    let mut removed = 0;
    let mut has_begun = false;

    let error = loop {
        let plan = TransactionPlan {
            is_removal_batch: true,
            ..TransactionPlan::new(Operations::one(call.clone()), RETRIES_MAX)
        };
        match plan.execute(context, client).await {
            TransactionOutcome::Committed(done) => match add_removed(&mut removed, done) {
                Ok(reply) => return Ok(reply),
                Err(error) => break error,
            },
            TransactionOutcome::PartlyRemoved(done, indexes) => {
                if let Err(error) = add_removed(&mut removed, done) {
                    break error;
                }
                // A removal shifts the remaining elements, so a range of indexes must be
                // adjusted for the next batch.
                if let Some(indexes) = indexes {
                    replace_indexes(&mut call, indexes);
                }
                has_begun = true;
            }
            TransactionOutcome::NotApplied(_) => break RejectionReason::Contention.into(),
            TransactionOutcome::Failed(error) => break error,
        }
    };

    if !has_begun {
        return Err(error);
    }
    Err(format!("UNKNOWN only part of the range was removed: {}", error.into_text()).into())
}

/// Adds the elements that a batch has removed to `total`, and returns the reply for all batches.
fn add_removed(total: &mut i64, mut batch: CommandResults) -> CommandResult {
    match batch.results.pop() {
        Some(Ok(Reply::Integer(count))) => {
            *total += count;
            Ok(Reply::Integer(*total))
        }
        Some(Err(error)) => Err(error),
        // `LTRIM` replies with a status instead of a count.
        _ => Ok(Reply::OK),
    }
}

/// Replaces the start and stop indexes, which follow the key.
fn replace_indexes(call: &mut CommandCall, indexes: [i64; 2]) {
    for (argument, index) in call.arguments.iter_mut().skip(1).zip(indexes) {
        *argument = index.to_string().into();
    }
}
