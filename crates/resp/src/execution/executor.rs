//! Runs a client's operations in order, with as few commits as possible. The caller passes the
//! operations to `schedule`, and then calls `next` until it returns `None`.
//!
//! If any operation may write, all of them run as one transaction. Their results become available
//! only after its commit, so no reply reveals a write that is not durable. Otherwise they run as a
//! read, which takes no locks. If a transaction or a read fails, its operations may be scheduled
//! again in smaller pieces.

use std::{ops::Range, sync::Arc};

use kvstore_service::RejectionReason;
use kvstore_types::Consistency;
use tokio_util::sync::CancellationToken;

use super::{
    RunContext,
    disconnect::{Abandonment, DisconnectCheck},
    fallback::{Fallback, Shape, TransactionOutcome},
    known_failures::KnownFailures,
    operation::{CommandResults, Operation, Operations},
    patches::{apply_patch, equivalent_patch},
    reads::{ReadSlice, Reader, SliceOutput, may_succeed_alone},
    removals::{delete_many_keys, remove_in_batches},
    shards::count_sharing_commit,
    transaction::TransactionPlan,
    work_stack::{ExecutionMode, PendingWork, WorkStack},
};
use crate::{
    error::CommandError,
    handler::{call::CommandCall, command::CommandResult},
    limits::{RETRIES_MAX, RUN_KEYS_MAX},
    node::client::ClientSettings,
};

pub(crate) struct Executor<'a> {
    context: RunContext<'a>,
    /// The client's settings after the operations so far.
    client: Arc<ClientSettings>,
    abandonment: Abandonment,
    may_have_written: bool,
    withdrawn: Option<CancellationToken>,
    pending: WorkStack,
    reader: Reader,
}

/// What one read or transaction has achieved.
enum Progress {
    /// The results of the first operations. Any other operations have been scheduled again.
    Results(CommandResults),
    /// No operation has a result yet, and all of them have been scheduled again.
    Rescheduled,
}

impl Progress {
    fn one(result: CommandResult) -> Self {
        Self::Results(CommandResults::one(result))
    }

    #[inline]
    fn from_results(results: CommandResults) -> Self {
        if results.results.is_empty() { Self::Rescheduled } else { Self::Results(results) }
    }
}

impl<'a> Executor<'a> {
    #[inline(always)]
    pub(crate) fn new(context: RunContext<'a>, client: Arc<ClientSettings>) -> Self {
        Self {
            context,
            client,
            abandonment: Abandonment::default(),
            may_have_written: false,
            withdrawn: None,
            pending: WorkStack::default(),
            reader: Reader::default(),
        }
    }

    pub(crate) const fn client(&self) -> &Arc<ClientSettings> {
        &self.client
    }

    pub(crate) fn set_client(&mut self, client: Arc<ClientSettings>) {
        self.client = client;
    }

    /// Returns whether an operation was stopped because the client disconnected.
    pub(crate) const fn is_abandoned(&self) -> bool {
        self.abandonment.has_happened()
    }

    /// Returns whether an operation may have been applied, even if it has no result yet.
    pub(crate) const fn may_have_written(&self) -> bool {
        self.may_have_written
    }

    pub(crate) fn only_reads_remain(&self) -> bool {
        !self.pending.has_transactions()
    }

    /// Returns a token whose cancellation prevents the writes that have not been submitted yet.
    pub(crate) fn allow_withdrawal(&mut self) -> CancellationToken {
        self.withdrawn.insert(CancellationToken::new()).clone()
    }

    /// Makes these operations the next ones to execute. If there are several, each must be safe to
    /// repeat and to execute on the leader (`can_share_run`), and together they may have at most
    /// `RUN_KEYS_MAX` keys.
    pub(crate) fn schedule(&mut self, operations: Operations) {
        if operations.iter().any(|operation| self.needs_transaction(operation)) {
            self.pending.push(operations, ExecutionMode::Transaction);
        } else if !operations.is_empty() {
            self.pending.push(operations, ExecutionMode::Read(KnownFailures::default()));
        }
    }

    fn needs_transaction(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Command(call) => call.may_write(),
            Operation::Exec(calls, watch) => {
                !self.can_run_block_as_read(calls, watch.revisions.len())
            }
        }
    }

    /// A `MULTI` block that only reads is atomic without locks if one snapshot can serve all its
    /// keys.
    fn can_run_block_as_read(&self, calls: &[CommandCall], watched_keys: usize) -> bool {
        if calls.iter().any(|call| call.may_write() || !call.spec.can_share_run()) {
            return false;
        }

        let keys: usize = calls.iter().map(|call| call.spec.keys_max(call.arguments.len())).sum();
        watched_keys + keys <= RUN_KEYS_MAX && self.context.session.has_common_snapshot()
    }

    /// Returns the results of the next operations, or `None` at the end. Large replies are returned
    /// a few at a time, so that the caller can send them before more are built.
    pub(crate) async fn next(
        &mut self,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Option<CommandResults> {
        loop {
            if !self.pending.next_is_continued_read() {
                self.reader.release_values();
            }

            let PendingWork { operations, mode } = self.pending.pop()?;
            if self.is_abandoned() {
                return None;
            }

            let outcome = match mode {
                ExecutionMode::Transaction => {
                    let outcome = self.write(operations, is_disconnected).await;
                    if let Progress::Results(written) = &outcome {
                        self.may_have_written |= written.results.iter().any(may_be_applied);
                    }
                    outcome
                }
                ExecutionMode::Read(failures) | ExecutionMode::ContinuedRead(failures) => {
                    match self.read(&operations, &failures, is_disconnected).await {
                        Ok(results) => Progress::from_results(results),
                        Err(error) => self.recover_from_failed_read(operations, failures, error),
                    }
                }
            };
            if let Progress::Results(results) = outcome {
                return Some(results);
            }
        }
    }

    /// Runs the first slice of a read, and schedules the other operations.
    async fn read(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Result<CommandResults, CommandError> {
        // Values that are already loaded belong to an earlier slice, and so to other operations.
        let is_view_shared = operations.len() > 1 || self.reader.has_values();

        let slice =
            ReadSlice { node: self.context.node, client: &self.client, operations, failures };
        let SliceOutput { mut results, client } =
            self.reader.read(self.context, slice, &mut self.abandonment, is_disconnected).await?;
        self.client = client;

        // The other values in the view may have used up the resources of the last operation.
        let is_last_starved =
            matches!(results.results.last(), Some(Err(error)) if may_succeed_alone(error));
        if is_view_shared && is_last_starved {
            results.results.pop();
            self.pending.repeat_read_alone(results.results.len(), operations, failures);
        } else {
            self.pending.continue_read_at(results.results.len(), operations, failures);
        }
        Ok(results)
    }

    /// Runs operations as one transaction, and carries out the fallback if it has no results.
    async fn write(
        &mut self,
        operations: Operations,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Progress {
        if let Some(call) = operations.single_call()
            && call.is_bulk_deletion()
        {
            // A flush can be partly applied before it has a result.
            self.may_have_written = true;
            let Self { context, client, abandonment, .. } = self;
            let deletion = delete_many_keys(*context, client, call, abandonment, is_disconnected);
            return Progress::one(Box::pin(deletion).await);
        }

        let service = &self.context.node.service;
        if operations.len() > 1 {
            let count = count_sharing_commit(&operations, self.client.database, service);
            if count < operations.len() {
                self.schedule_ranges(&operations, [0..count, count..operations.len()]);
                return Progress::Rescheduled;
            }
        }

        let shape = Shape::of(&operations);
        let plan = self.plan(&operations, shape.retries());
        let outcome = plan.execute(self.context, &mut self.client).await;
        match outcome.or_fallback(shape) {
            Ok(results) => self.finish_commit(&operations, results),
            Err(fallback) => self.fall_back(operations, fallback).await,
        }
    }

    #[inline]
    fn plan(&self, operations: &Operations, retries: u32) -> TransactionPlan {
        TransactionPlan {
            withdrawn: self.withdrawn.clone(),
            ..TransactionPlan::new(operations.clone(), retries)
        }
    }

    /// Returns the results of a commit, which may have included only the first operations.
    #[inline]
    fn finish_commit(&mut self, operations: &Operations, results: CommandResults) -> Progress {
        let finished = results.results.len();
        if finished < operations.len() {
            self.schedule_unfinished_writes(operations, finished);
        }
        Progress::from_results(results)
    }

    async fn fall_back(&mut self, operations: Operations, fallback: Fallback) -> Progress {
        match fallback {
            Fallback::Halve => {
                self.schedule_halves(&operations);
                Progress::Rescheduled
            }
            Fallback::OneByOne => {
                self.schedule_one_by_one(&operations);
                Progress::Rescheduled
            }
            Fallback::FailWrites(error) => {
                self.schedule_without_writes(operations, error);
                Progress::Rescheduled
            }
            Fallback::Patch => match equivalent_patch(self.context.session, &operations) {
                Some((name, patch)) => {
                    let patching =
                        apply_patch(self.context.session, self.client.database, name, patch);
                    Progress::one(Box::pin(patching).await)
                }
                None => Box::pin(self.retry_without_patch(&operations)).await,
            },
            Fallback::RemoveInBatches => {
                let removal = remove_in_batches(self.context, &mut self.client, &operations);
                Progress::one(Box::pin(removal).await)
            }
            Fallback::Fail(error) => Progress::one(Err(error)),
        }
    }

    /// Gives a conflicting command the full number of retries, because no other fallback remains.
    async fn retry_without_patch(&mut self, operations: &Operations) -> Progress {
        let plan = self.plan(operations, RETRIES_MAX);
        match plan.execute(self.context, &mut self.client).await {
            TransactionOutcome::Committed(results)
            | TransactionOutcome::PartlyRemoved(results, _) => {
                self.finish_commit(operations, results)
            }
            TransactionOutcome::NotApplied(_) => {
                Progress::one(Err(RejectionReason::Contention.into()))
            }
            TransactionOutcome::Failed(error) => Progress::one(Err(error)),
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
        self.pending.schedule_read(operations, failures);
    }

    /// Schedules each range of the operations separately, so that the ranges run in this order.
    fn schedule_ranges(
        &mut self,
        operations: &Operations,
        ranges: impl IntoIterator<Item = Range<usize>, IntoIter: DoubleEndedIterator>,
    ) {
        // The range that is scheduled last runs first.
        for range in ranges.into_iter().rev() {
            self.schedule(operations.slice(range));
        }
    }

    /// Handles an error that has prevented all of the operations from running.
    fn recover_from_failed_read(
        &mut self,
        operations: Operations,
        mut failures: KnownFailures,
        error: CommandError,
    ) -> Progress {
        // If the values are too large for one snapshot, only a transaction keeps a block atomic.
        if matches!(*operations, [Operation::Exec(..)]) && error.is_too_large_to_read() {
            self.pending.push(operations, ExecutionMode::Transaction);
            return Progress::Rescheduled;
        }
        if operations.len() == 1 || self.is_abandoned() {
            return Progress::one(Err(error));
        }

        let has_failed_before = failures.of_reads.is_some();
        if error.may_succeed_individually() || has_failed_before {
            self.pending.schedule_reads_one_by_one(&operations, &failures);
            return Progress::Rescheduled;
        }

        // Repeat the read without the affected operations, because commands such as `SELECT` must
        // still run. If the client makes stale reads, only its `EXEC` needs the leader, so its
        // other reads can still succeed.
        if self.client.consistency == Consistency::Stale && failures.runs_exec(&operations) {
            failures.of_execs = Some(error.into());
        } else {
            failures.of_reads = Some(error.into());
        }
        self.pending.schedule_read(operations, failures);
        Progress::Rescheduled
    }
}

/// Returns whether a write with this result may have changed anything.
pub(crate) fn may_be_applied(result: &CommandResult) -> bool {
    match result {
        Ok(_) => true,
        // Only an error that invites a retry on another node guarantees that nothing was applied.
        Err(error) => !error.may_succeed_elsewhere(),
    }
}
