//! The operations that the executor has yet to run, in groups. The group that is pushed last runs
//! first, so the parts of a group that has been split run before any later group.

use smallvec::SmallVec;

use crate::execution::{known_failures::KnownFailures, operation::Operations};

#[derive(Default)]
pub(super) struct WorkStack(SmallVec<[OperationGroup; 1]>);

pub(super) struct OperationGroup {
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
        self.0.push(OperationGroup { operations, mode });
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<OperationGroup> {
        self.0.pop()
    }

    #[inline]
    pub(super) fn next_is_continued_read(&self) -> bool {
        self.0.last().is_some_and(|group| matches!(group.mode, ExecutionMode::ContinuedRead(_)))
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.0.iter().any(|group| matches!(group.mode, ExecutionMode::Transaction))
    }
}
