//! Decides how a read continues after one of its steps has failed or has left operations without a
//! result. `reads.rs` calls this after each step.

use kvstore_types::Consistency;

use crate::{
    error::CommandError,
    execution::{
        executor::{Executor, GroupOutcome},
        known_failures::KnownFailures,
        operation::{Operation, Operations},
        work_stack::ExecutionMode,
    },
};

impl Executor<'_> {
    /// Handles an error that has prevented all of the operations from running. `failures` holds the
    /// errors of earlier attempts. An operation that one of them affects gets that error instead of
    /// running.
    pub(super) fn recover_from_failed_read(
        &mut self,
        operations: Operations,
        mut failures: KnownFailures,
        error: CommandError,
    ) -> GroupOutcome {
        // If the values are too large for one snapshot, only a transaction keeps a block atomic.
        if matches!(*operations, [Operation::Exec(..)]) && error.is_too_large_to_read() {
            self.pending.push(operations, ExecutionMode::Transaction);
            return GroupOutcome::Rescheduled;
        }
        if operations.len() == 1 || self.is_abandoned {
            return GroupOutcome::one(Err(error));
        }

        let has_failed_before = failures.of_reads.is_some();
        if error.may_succeed_individually() || has_failed_before {
            self.schedule_reads_one_by_one(&operations, &failures);
            return GroupOutcome::Rescheduled;
        }

        // Repeat the read without the affected operations, because commands such as `SELECT` must
        // still run. If the client makes stale reads, only its `EXEC` needs the leader, so its
        // other reads can still succeed.
        if self.client.consistency == Consistency::Stale && failures.runs_exec(&operations) {
            failures.of_execs = Some(error.into());
        } else {
            failures.of_reads = Some(error.into());
        }
        self.schedule_read(operations, failures);
        GroupOutcome::Rescheduled
    }

    fn schedule_reads_one_by_one(&mut self, operations: &Operations, failures: &KnownFailures) {
        // The operation that is scheduled last runs first.
        for index in (0..operations.len()).rev() {
            self.schedule_read(operations.slice(index..index + 1), failures.clone());
        }
    }

    /// Schedules the operations from `start` on. They reuse the values that are already loaded.
    #[inline]
    pub(super) fn continue_read_at(
        &mut self,
        start: usize,
        operations: &Operations,
        failures: &KnownFailures,
    ) {
        if start < operations.len() {
            let remaining = operations.slice(start..operations.len());
            self.pending.push(remaining, ExecutionMode::ContinuedRead(failures.clone()));
        }
    }

    /// Schedules the operation at `index` alone, so that the values of its neighbors are released
    /// before it runs. The operations after it follow as a new read.
    pub(super) fn repeat_read_alone(
        &mut self,
        index: usize,
        operations: &Operations,
        failures: &KnownFailures,
    ) {
        let next = index + 1;
        if next < operations.len() {
            self.schedule_read(operations.slice(next..operations.len()), failures.clone());
        }
        self.schedule_read(operations.slice(index..next), failures.clone());
    }

    pub(super) fn schedule_read(&mut self, operations: Operations, failures: KnownFailures) {
        self.pending.push(operations, ExecutionMode::Read(failures));
    }
}
