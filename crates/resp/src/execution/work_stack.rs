//! The operations that the executor has yet to run. Those that are pushed last run first, so the
//! pieces of a list that has been split run before any later operation.

use smallvec::SmallVec;

use crate::execution::{known_failures::KnownFailures, operation::Operations};

#[derive(Default)]
pub(super) struct WorkStack(SmallVec<PendingWork, 1>);

pub(super) struct PendingWork {
    pub(super) operations: Operations,
    pub(super) mode: ExecutionMode,
}

pub(super) enum ExecutionMode {
    Transaction,
    Read(KnownFailures),
    /// A read that may use the values that the preceding read has loaded.
    ContinuedRead(KnownFailures),
}

impl WorkStack {
    #[inline]
    pub(super) fn push(&mut self, operations: Operations, mode: ExecutionMode) {
        self.0.push(PendingWork { operations, mode });
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<PendingWork> {
        self.0.pop()
    }

    #[inline]
    pub(super) fn next_is_continued_read(&self) -> bool {
        self.0.last().is_some_and(|work| matches!(work.mode, ExecutionMode::ContinuedRead(_)))
    }

    pub(super) fn schedule_reads_one_by_one(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
    ) {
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
            self.push(remaining, ExecutionMode::ContinuedRead(failures.clone()));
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
        self.push(operations, ExecutionMode::Read(failures));
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.0.iter().any(|work| matches!(work.mode, ExecutionMode::Transaction))
    }
}
