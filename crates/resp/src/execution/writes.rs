//! Runs operations as one transaction, for the executor. If the transaction conflicts or fails,
//! this carries out the fallback that `fallback.rs` chooses.

use std::ops::Range;

use kvstore_service::RejectionReason;

use crate::{
    error::CommandError,
    execution::{
        disconnect::DisconnectCheck,
        executor::{Executor, GroupOutcome},
        fallback::{Fallback, Shape, TransactionOutcome},
        known_failures::KnownFailures,
        operation::{CommandResults, Operations},
        transaction_plan::TransactionPlan,
    },
    limits::RETRIES_MAX,
};

impl Executor<'_> {
    pub(super) async fn write(
        &mut self,
        operations: Operations,
        is_disconnected: DisconnectCheck<'_>,
    ) -> GroupOutcome {
        if let Some(call) = operations.single_call()
            && call.deletes_in_batches()
        {
            // Earlier batches stay applied if a later one is rejected.
            self.may_have_written = true;
            return GroupOutcome::one(
                Box::pin(self.delete_in_batches(call, is_disconnected)).await,
            );
        }

        let shape = Shape::of(&operations);
        let plan = TransactionPlan::new(operations.clone(), shape.retries());
        let outcome = self.transact(plan).await;
        match outcome.or_fallback(shape) {
            Ok(results) => self.finish_commit(&operations, results),
            Err(fallback) => self.fall_back(operations, fallback).await,
        }
    }

    /// Returns the results of a commit, which may have included only the first operations.
    #[inline]
    fn finish_commit(&mut self, operations: &Operations, results: CommandResults) -> GroupOutcome {
        let finished = results.results.len();
        if finished < operations.len() {
            self.schedule_unfinished_writes(operations, finished);
        }
        GroupOutcome::from_results(results)
    }

    async fn fall_back(&mut self, operations: Operations, fallback: Fallback) -> GroupOutcome {
        match fallback {
            Fallback::Halve => {
                self.schedule_halves(&operations);
                GroupOutcome::Rescheduled
            }
            Fallback::OneByOne => {
                self.schedule_one_by_one(&operations);
                GroupOutcome::Rescheduled
            }
            Fallback::FailWrites(error) => {
                self.schedule_without_writes(operations, error);
                GroupOutcome::Rescheduled
            }
            Fallback::Patch => match self.equivalent_patch(&operations) {
                Some((name, patch)) => {
                    GroupOutcome::one(Box::pin(self.apply_patch(name, patch)).await)
                }
                None => Box::pin(self.retry_without_patch(&operations)).await,
            },
            Fallback::RemoveInBatches => {
                GroupOutcome::one(Box::pin(self.remove_in_batches(&operations)).await)
            }
            Fallback::Fail(error) => GroupOutcome::one(Err(error)),
        }
    }

    /// Gives a conflicting command the full number of retries, because no other fallback remains.
    async fn retry_without_patch(&mut self, operations: &Operations) -> GroupOutcome {
        let plan = TransactionPlan::new(operations.clone(), RETRIES_MAX);
        match self.transact(plan).await {
            TransactionOutcome::Committed(results)
            | TransactionOutcome::PartlyRemoved(results, _) => {
                self.finish_commit(operations, results)
            }
            TransactionOutcome::NotApplied(_) => {
                GroupOutcome::one(Err(RejectionReason::Contention.into()))
            }
            TransactionOutcome::Failed(error) => GroupOutcome::one(Err(error)),
        }
    }

    /// Schedules the operations after the first `finished` ones, in two parts.
    fn schedule_unfinished_writes(&mut self, operations: &Operations, finished: usize) {
        // Leading reads form the first part together, because they take no locks. A leading write
        // forms it alone, because it was interrupted and may be slow, and must lock few keys.
        let unfinished = operations.iter().skip(finished);
        let leading_reads = unfinished.take_while(|operation| !self.needs_transaction(operation));
        let second_part_start = finished + leading_reads.count().max(1);
        self.schedule_ranges(
            operations,
            [finished..second_part_start, second_part_start..operations.len()],
        );
    }

    fn schedule_halves(&mut self, operations: &Operations) {
        let middle = operations.len() / 2;
        self.schedule_ranges(operations, [0..middle, middle..operations.len()]);
    }

    /// Gives each write its own transaction. Consecutive reads stay together.
    fn schedule_one_by_one(&mut self, operations: &Operations) {
        let parts =
            operations.chunk_by(|a, b| !self.needs_transaction(a) && !self.needs_transaction(b));
        let mut ranges = Vec::new();
        let mut start = 0;
        for part in parts {
            ranges.push(start..start + part.len());
            start += part.len();
        }
        self.schedule_ranges(operations, ranges);
    }

    /// Schedules the operations as a read in which each write gets `error`.
    fn schedule_without_writes(&mut self, operations: Operations, error: CommandError) {
        self.may_have_written |= error.is_outcome_unknown();
        let failures = KnownFailures { of_writes: Some(error.into()), ..KnownFailures::default() };
        self.schedule_read(operations, failures);
    }

    /// Schedules each range of the operations as a group, so that the groups run in this order.
    fn schedule_ranges(
        &mut self,
        operations: &Operations,
        ranges: impl IntoIterator<Item = Range<usize>, IntoIter: DoubleEndedIterator>,
    ) {
        // The group that is scheduled last runs first.
        for range in ranges.into_iter().rev() {
            self.schedule(operations.slice(range));
        }
    }
}
