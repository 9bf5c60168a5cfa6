//! Runs operations as one transaction, and chooses the fallback if it conflicts or fails.

use kvstore_service::{BatchItemOutcome, BatchOutcome, RejectionReason};
use kvstore_types::{Edit, Patch, PatchError};

use crate::{
    error::{CommandError, NOT_INTEGER, OVERFLOW},
    execution::{
        bulk_delete::{delete_all, flush},
        executor::{DisconnectCheck, ExecutionMode, Executor, KnownFailures},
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
        let (count, single) = match &*operations {
            [Operation::Command(call)] => (1, Some(call)),
            all => (all.len(), None),
        };
        if let Some(call) = single
            && call.deletes_in_batches()
        {
            // Earlier batches stay applied if a later one is rejected.
            self.may_have_written = true;
            return Some(CommandResults::one(
                Box::pin(self.delete_in_batches(call, is_disconnected)).await,
            ));
        }
        let patch = single.and_then(|call| self.equivalent_patch(call));
        let retries =
            if patch.is_some() || count > 1 { RETRIES_BEFORE_FALLBACK } else { RETRIES_MAX };
        let result = match (
            self.transact(TransactionPlan::new(operations.clone(), retries)).await,
            single,
            patch,
        ) {
            (Ok(Some(results)), ..) => {
                let done = results.results.len();
                if done < count {
                    // The interrupted operation may be slow, so it must lock only its own keys.
                    // Reads take no locks, and can stay together.
                    let rest = operations.iter().skip(done);
                    let reads = rest.take_while(|operation| !self.needs_transaction(operation));
                    let end = done + reads.count().max(1);
                    self.schedule(operations.slice(end..count));
                    self.schedule(operations.slice(done..end));
                }
                return (done > 0).then_some(results);
            }
            (failed, ..) if count > 1 => {
                self.schedule_parts(operations, failed.err());
                return None;
            }
            (Ok(None), _, Some((name, patch))) => Box::pin(self.apply_patch(name, patch)).await,
            (Ok(None), ..) => Err(RejectionReason::Contention.into()),
            (Err(error), Some(call), _)
                if error.may_succeed_individually() && call.spec.has(CommandFlag::RemovesRange) =>
            {
                Box::pin(self.remove_in_batches(call.clone())).await
            }
            (Err(error), ..) => Err(error),
        };
        Some(CommandResults::one(result))
    }

    /// Continues after a transaction of several operations has failed with an error, or without
    /// one because of conflicts.
    fn schedule_parts(&mut self, operations: Operations, error: Option<CommandError>) {
        let mut end = operations.len();
        let lengths = match error.filter(|error| !error.is_too_large_to_read()) {
            // Halving isolates contended operations and large values with far fewer syncs than
            // running each operation separately.
            None => vec![end / 2, end.div_ceil(2)],
            Some(error) if error.may_succeed_individually() => {
                let are_reads =
                    |a: &_, b: &_| !self.needs_transaction(a) && !self.needs_transaction(b);
                operations.chunk_by(are_reads).map(<[_]>::len).collect()
            }
            of_writes => {
                self.may_have_written |=
                    of_writes.as_ref().is_some_and(CommandError::is_outcome_unknown);
                let failures = KnownFailures { of_writes, ..KnownFailures::default() };
                return self.pending.push((operations, ExecutionMode::Read(failures, None)));
            }
        };
        for length in lengths.into_iter().rev() {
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
        self.while_connected(
            is_disconnected,
            flush(session, caller, &client, self.node.settings, call),
        )
        .await
    }

    fn equivalent_patch<'c>(&self, call: &'c CommandCall) -> Option<(&'c [u8], Patch)> {
        let (edit, expiry) = call.spec.options.patch?(
            &call.arguments,
            self.session.store_clock().as_micros() / 1_000,
        )?;
        let value_bytes_max = self.session.limits().value_bytes_max;
        Some((call.arguments.first()?, Patch { edit, expiry, value_bytes_max }))
    }

    async fn remove_batch(&mut self, call: CommandCall) -> Result<Vec<Reply>, CommandError> {
        let plan = TransactionPlan::new(Operations::new([Operation::Command(call)]), RETRIES_MAX);
        let results = self.transact(TransactionPlan { is_removal_batch: true, ..plan }).await?;
        results.ok_or(RejectionReason::Contention)?.results.into_iter().collect()
    }

    /// Removes a range of elements that is too large for one transaction. Like a large `DEL`, this
    /// is not atomic.
    async fn remove_in_batches(&mut self, mut call: CommandCall) -> CommandResult {
        let (mut removed, mut has_begun) = (0, false);
        loop {
            let mut results = match self.remove_batch(call.clone()).await {
                Ok(results) => results.into_iter(),
                Err(error) if has_begun => {
                    let cause = error.into_text();
                    return Err(
                        format!("UNKNOWN only part of the range was removed: {cause}").into()
                    );
                }
                Err(error) => return Err(error),
            };
            let reply = match results.next() {
                Some(Reply::Integer(count)) => {
                    removed += count;
                    Reply::Integer(removed)
                }
                _ => Reply::OK,
            };
            let Some(Reply::Array(indexes)) = results.next() else { return Ok(reply) };
            for (argument, index) in call.arguments.iter_mut().skip(1).zip(indexes) {
                if let Reply::Integer(index) = index {
                    *argument = index.to_string().into();
                }
            }
            has_begun = true;
        }
    }

    async fn apply_patch(&self, name: &[u8], patch: Patch) -> CommandResult {
        let is_increment = patch.edit != Edit::Keep;
        let database = self.client.database;
        match self
            .session
            .patch_key(database.key(name)?, database.name_for_write(name), patch)
            .await?
        {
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
