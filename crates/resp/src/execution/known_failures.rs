//! The errors that operations get instead of running.
//!
//! If the store fails a list of operations, the executor runs the list again with that error
//! recorded here. The operations that the error does not affect, such as `SELECT`, then still get
//! their results.

use crate::{
    error::CommandError,
    execution::operation::Operation,
    handler::{call::CommandCall, properties::CommandKind},
};

#[derive(Clone, Default)]
pub(super) struct KnownFailures {
    /// The error for each operation that may write.
    pub(super) of_writes: Option<Box<CommandError>>,
    /// The error for each `MULTI` block that only reads. Such a block needs a linearizable read,
    /// which can fail while the client's stale reads succeed.
    pub(super) of_execs: Option<Box<CommandError>>,
    /// The error for every other operation that reads from the store.
    pub(super) of_reads: Option<Box<CommandError>>,
}

impl KnownFailures {
    /// Returns the error that an operation gets instead of running.
    pub(super) fn error_for(&self, operation: &Operation) -> Option<&CommandError> {
        // A plain command does not use the store, so no failure of the store affects it.
        if matches!(operation, Operation::Command(call) if call.spec.kind == CommandKind::Plain) {
            return None;
        }

        if operation.may_write() {
            self.of_writes.as_deref()
        } else if operation.is_exec() {
            self.of_execs.as_deref().or(self.of_reads.as_deref())
        } else {
            self.of_reads.as_deref()
        }
    }

    /// Returns whether any of the operations is a `MULTI` block that gets no error.
    pub(super) fn runs_exec(&self, operations: &[Operation]) -> bool {
        operations
            .iter()
            .any(|operation| operation.is_exec() && self.error_for(operation).is_none())
    }

    /// Returns the commands of the operations that get no error.
    pub(super) fn remaining_calls<'a>(
        &'a self,
        operations: &'a [Operation],
    ) -> impl Iterator<Item = &'a CommandCall> {
        operations
            .iter()
            .filter(|operation| self.error_for(operation).is_none())
            .flat_map(Operation::calls)
    }
}
