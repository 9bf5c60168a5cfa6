//! Runs operations as one transaction, and carries out the fallback if it conflicts or fails.

use kvstore_service::{BatchItemOutcome, BatchOutcome, RejectionReason};
use kvstore_types::{Edit, Patch, PatchError};

use crate::{
    error::{NOT_INTEGER, OVERFLOW},
    execution::{
        bulk_delete::{delete_all, flush},
        executor::{DisconnectCheck, ExecutionMode, Executor, KnownFailures},
        fallback::{Fallback, Shape, TransactionOutcome},
        operation::{CommandResults, Operation, Operations},
        transaction::TransactionPlan,
    },
    handler::{
        arguments::parse_integer,
        command::{CommandCall, CommandResult},
        properties::CommandFlag,
    },
    limits::{RETRIES_BEFORE_FALLBACK, RETRIES_MAX},
    protocol::reply::Reply,
};

impl Executor<'_> {
    /// Returns `None` if the operations have been scheduled again in another way.
    pub(super) async fn write(
        &mut self,
        operations: Operations,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Option<CommandResults> {
        let count = operations.len();
        let single = if let [Operation::Command(call)] = &*operations { Some(call) } else { None };
        if let Some(call) = single
            && call.deletes_in_batches()
        {
            // Earlier batches stay applied if a later one is rejected.
            self.may_have_written = true;
            let result = Box::pin(self.delete_in_batches(call, is_disconnected)).await;
            return Some(CommandResults::one(result));
        }
        let mut shape = match single {
            _ if count > 1 => Shape::Pipeline,
            Some(call) if call.spec.options.patch.is_some() => Shape::Patchable,
            Some(call) if call.spec.has(CommandFlag::RemovesRange) => Shape::RangeRemoval,
            _ => Shape::Other,
        };
        let result = loop {
            let has_fallback = matches!(shape, Shape::Pipeline | Shape::Patchable);
            let retries = if has_fallback { RETRIES_BEFORE_FALLBACK } else { RETRIES_MAX };
            let plan = TransactionPlan::new(operations.clone(), retries);
            match self.transact(plan).await.or_fallback(shape) {
                Ok(results) if results.results.len() >= count => return Some(results),
                Ok(results) => {
                    // The interrupted operation may be slow, so it must lock only its own keys.
                    // Reads take no locks, and can stay together.
                    let done = results.results.len();
                    let rest = operations.iter().skip(done);
                    let reads = rest.take_while(|operation| !self.needs_transaction(operation));
                    let next = reads.count().max(1);
                    self.schedule_parts(&operations, &[next, count - done - next]);
                    return (done > 0).then_some(results);
                }
                Err(Fallback::Halve) => {
                    self.schedule_parts(&operations, &[count / 2, count.div_ceil(2)])
                }
                Err(Fallback::OneByOne) => {
                    let is_read = |operation: &_| !self.needs_transaction(operation);
                    let parts = operations.chunk_by(|a, b| is_read(a) && is_read(b));
                    self.schedule_parts(&operations, &Vec::from_iter(parts.map(<[_]>::len)));
                }
                Err(Fallback::FailWrites(error)) => {
                    self.may_have_written |= error.is_outcome_unknown();
                    let failures =
                        KnownFailures { of_writes: Some(error.into()), ..KnownFailures::default() };
                    self.pending.push((operations, ExecutionMode::Read(failures)));
                }
                Err(Fallback::Patch) => match self.equivalent_patch(single?) {
                    Some((name, patch)) => break Box::pin(self.apply_patch(name, patch)).await,
                    None => {
                        shape = Shape::Other;
                        continue;
                    }
                },
                Err(Fallback::RemoveInBatches) => {
                    break Box::pin(self.remove_in_batches(single?.clone())).await;
                }
                Err(Fallback::Fail(error)) => break Err(error),
            }
            return None;
        };
        Some(CommandResults::one(result))
    }

    /// Schedules the last operations as parts of these lengths.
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
        let (session, caller, client) = (self.session, self.caller, self.client.clone());
        if call.spec.has(CommandFlag::Deletes) {
            return delete_all(session, caller, &client, call).await;
        }

        call.spec.check_flush(&self.client)?;
        let settings = self.node.settings;
        self.while_connected(is_disconnected, flush(session, caller, &client, settings, call)).await
    }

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
            let plan = TransactionPlan::new(Operations::one(call.clone()), RETRIES_MAX);
            let (mut done, rest) =
                match self.transact(TransactionPlan { is_removal_batch: true, ..plan }).await {
                    TransactionOutcome::Committed(done) => (done, None),
                    TransactionOutcome::PartlyRemoved(done, indexes) => (done, Some(indexes)),
                    TransactionOutcome::NotApplied(_) => break RejectionReason::Contention.into(),
                    TransactionOutcome::Failed(error) => break error,
                };
            let reply = match done.results.pop() {
                Some(Ok(Reply::Integer(count))) => {
                    removed += count;
                    Reply::Integer(removed)
                }
                Some(Err(error)) => break error,
                _ => Reply::OK,
            };
            let Some(indexes) = rest else { return Ok(reply) };
            for (argument, index) in call.arguments.iter_mut().skip(1).zip(indexes.iter().flatten())
            {
                *argument = index.to_string().into();
            }
            has_begun = true;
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
        match self.session.patch_key(key, database.name_for_write(name), patch).await? {
            result if !is_increment => Ok(matches!(result, BatchOutcome::Committed { .. }).into()),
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
}
