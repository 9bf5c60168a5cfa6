//! Runs operations as one transaction, and carries out the fallback if it conflicts or fails.
//!
//! Several operations fall back to smaller groups, which the executor runs next. A single command
//! may fall back to a removal in batches, or to a *patch*. A patch is an increment or a TTL change
//! that the store applies itself, so it cannot conflict.

use std::sync::Arc;

use kvstore_service::{BatchItemOutcome, BatchOutcome, RejectionReason};
use kvstore_types::{Edit, Patch, PatchError};

use crate::{
    error::{CommandError, NOT_INTEGER, OVERFLOW},
    execution::{
        bulk_delete::{delete_all, flush},
        executor::{DisconnectCheck, Executor, KnownFailures},
        fallback::{Fallback, Shape, TransactionOutcome},
        operation::{CommandResults, Operations},
        transaction::TransactionPlan,
    },
    handler::{
        arguments::parse_integer,
        command::{CommandCall, CommandResult},
        properties::CommandFlag,
    },
    limits::RETRIES_MAX,
    protocol::reply::Reply,
};

impl Executor<'_> {
    /// Returns `None` if the operations have been scheduled again in another way.
    pub(super) async fn write(
        &mut self,
        operations: Operations,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Option<CommandResults> {
        let single = operations.single_call();
        if let Some(call) = single
            && call.deletes_in_batches()
        {
            // Earlier batches stay applied if a later one is rejected.
            self.may_have_written = true;
            let result = Box::pin(self.delete_in_batches(call, is_disconnected)).await;
            return Some(CommandResults::one(result));
        }

        // The *shape* says whether the operations are a pipeline, a command that may have a patch,
        // a range removal or anything else. It selects the number of retries and the fallback.
        //
        // The loop repeats at most once, for a command that turns out to have no equivalent patch.
        // That command then gets the full number of retries. `Patch` and `RemoveInBatches` occur
        // only for a single command, so `single?` never returns early.
        let mut shape = Shape::of(&operations);
        let result = loop {
            let plan = TransactionPlan::new(operations.clone(), shape.retries());
            match self.transact(plan).await.or_fallback(shape) {
                Ok(results) if results.results.len() >= operations.len() => return Some(results),
                Ok(results) => {
                    let done = results.results.len();
                    self.schedule_unfinished_writes(&operations, done);
                    return (done > 0).then_some(results);
                }
                Err(Fallback::Halve) => {
                    self.schedule_halves(&operations);
                    return None;
                }
                Err(Fallback::OneByOne) => {
                    self.schedule_one_by_one(&operations);
                    return None;
                }
                Err(Fallback::FailWrites(error)) => {
                    self.schedule_without_writes(operations, error);
                    return None;
                }
                Err(Fallback::Patch) => match self.equivalent_patch(single?) {
                    Some((name, patch)) => break Box::pin(self.apply_patch(name, patch)).await,
                    None => shape = Shape::Other,
                },
                Err(Fallback::RemoveInBatches) => {
                    break Box::pin(self.remove_in_batches(single?.clone())).await;
                }
                Err(Fallback::Fail(error)) => break Err(error),
            }
        };
        Some(CommandResults::one(result))
    }

    /// Schedules the rest of a pipeline that has ended after `done` operations.
    fn schedule_unfinished_writes(&mut self, operations: &Operations, done: usize) {
        // The rest is split in two. If it starts with a write, that write runs alone, because it
        // was interrupted and may be slow, so it must lock only its own keys. If it starts with
        // reads, they form the first part together, because reads take no locks.
        let unfinished = operations.iter().skip(done);
        let leading_reads = unfinished.take_while(|operation| !self.needs_transaction(operation));
        let first_part = leading_reads.count().max(1);
        let second_part = operations.len() - done - first_part;
        self.schedule_parts(operations, &[first_part, second_part]);
    }

    fn schedule_halves(&mut self, operations: &Operations) {
        let count = operations.len();
        self.schedule_parts(operations, &[count / 2, count.div_ceil(2)]);
    }

    /// Gives each write its own transaction. Consecutive reads stay together.
    fn schedule_one_by_one(&mut self, operations: &Operations) {
        let parts =
            operations.chunk_by(|a, b| !self.needs_transaction(a) && !self.needs_transaction(b));
        let lengths = Vec::from_iter(parts.map(<[_]>::len));
        self.schedule_parts(operations, &lengths);
    }

    /// Schedules the operations as a read in which each write gets `error`.
    fn schedule_without_writes(&mut self, operations: Operations, error: CommandError) {
        self.may_have_written |= error.is_outcome_unknown();
        let failures = KnownFailures { of_writes: Some(error.into()), ..KnownFailures::default() };
        self.schedule_read(operations, failures);
    }

    /// Schedules the last operations as parts of these lengths. For example, the lengths `[1, 2]`
    /// for five operations schedule `2..3` and `3..5`. The parts are added in reverse, because the
    /// part that is scheduled last runs first.
    fn schedule_parts(&mut self, operations: &Operations, lengths: &[usize]) {
        let mut end = operations.len();
        for length in lengths.iter().rev() {
            self.schedule(operations.slice(end - length..end));
            end -= length;
        }
    }

    async fn delete_in_batches(
        &mut self,
        call: &CommandCall,
        is_disconnected: DisconnectCheck<'_>,
    ) -> CommandResult {
        let session = self.session;
        let caller = self.caller;
        let client = Arc::clone(&self.client);
        if call.spec.has(CommandFlag::Deletes) {
            return delete_all(session, caller, &client, call).await;
        }

        call.spec.check_flush(&self.client)?;
        let settings = self.node.settings;
        self.while_connected(is_disconnected, flush(session, caller, &client, settings, call)).await
    }

    /// Returns the key name and a patch with the command's effect, if its arguments allow one.
    fn equivalent_patch<'c>(&self, call: &'c CommandCall) -> Option<(&'c [u8], Patch)> {
        let to_patch = call.spec.options.patch?;
        let now_ms = self.session.store_clock().as_micros() / 1_000;
        let (edit, expiry) = to_patch(&call.arguments, now_ms)?;
        let value_bytes_max = self.session.limits().value_bytes_max;
        Some((call.arguments.first()?, Patch { edit, expiry, value_bytes_max }))
    }

    /// Removes a range of elements that is too large for one transaction. Like a large `DEL`, this
    /// is not atomic.
    async fn remove_in_batches(&mut self, mut call: CommandCall) -> CommandResult {
        let mut removed = 0;
        let mut has_begun = false;

        let error = loop {
            let plan = TransactionPlan {
                is_removal_batch: true,
                ..TransactionPlan::new(Operations::one(call.clone()), RETRIES_MAX)
            };
            match self.transact(plan).await {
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

    async fn apply_patch(&self, name: &[u8], patch: Patch) -> CommandResult {
        let is_increment = patch.edit != Edit::Keep;
        let database = self.client.database;
        let key = database.key(name)?;

        let outcome = self.session.patch_key(key, database.name_for_write(name), patch).await?;
        if is_increment {
            increment_reply(outcome)
        } else {
            Ok(matches!(outcome, BatchOutcome::Committed { .. }).into())
        }
    }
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
