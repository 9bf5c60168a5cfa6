//! Prepares the history of one key for the search by splitting it into completed operations and
//! pending operations, whose outcome is unknown.

use std::collections::HashMap;

use super::operation::{OperationOutcome, RegisterCall, RegisterOperation};

/// A completed operation, which took effect between its invocation and its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct CompletedOperation {
    /// The index in the original list of operations.
    pub(super) original_index: usize,
    pub(super) call: RegisterCall,
    pub(super) outcome: OperationOutcome,
    pub(super) invoked: u64,
    pub(super) returned: u64,
}

/// A pending operation, which may take effect at any time after its invocation, or never.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingOperation {
    pub(super) original_index: usize,
    pub(super) invoked: u64,
}

/// Pending operations with the same effect, sorted by invocation time. They are indistinguishable,
/// so the search needs to try them only in this order (symmetry reduction).
#[derive(Debug)]
pub(super) struct PendingGroup {
    pub(super) call: RegisterCall,
    pub(super) operations: Vec<PendingOperation>,
}

#[derive(Debug)]
pub(super) struct KeyHistory {
    /// Completed operations, sorted by invocation time.
    pub(super) completed: Vec<CompletedOperation>,
    pub(super) pending: Vec<PendingGroup>,
}

impl CompletedOperation {
    /// Returns the revision if this operation is a successful put.
    pub(super) const fn stored_revision(&self) -> Option<u64> {
        match self.outcome {
            OperationOutcome::Stored { revision, .. } => Some(revision),
            _ => None,
        }
    }
}

/// The metadata of the first read that returned a value.
struct FirstRead {
    version: u64,
    revision: u64,
    returned: u64,
}

impl KeyHistory {
    pub(super) fn new(operations: &[&RegisterOperation]) -> KeyHistory {
        let first_reads = first_reads(operations);
        let mut history = KeyHistory { completed: Vec::new(), pending: Vec::new() };
        for (original_index, operation) in operations.iter().enumerate() {
            let RegisterOperation { call, outcome, invoked, returned, .. } = **operation;
            let completed = CompletedOperation { original_index, call, outcome, invoked, returned };
            match (outcome, call) {
                (OperationOutcome::NotApplied, _)
                | (OperationOutcome::Unknown, RegisterCall::Get | RegisterCall::Check { .. }) => {}
                (OperationOutcome::Unknown, RegisterCall::Put { value, .. }) => {
                    match first_reads.get(&value) {
                        // A read returned this put's value, so the put took effect before that
                        // read's response.
                        Some(read) => history.completed.push(CompletedOperation {
                            outcome: OperationOutcome::Stored {
                                version: read.version,
                                revision: read.revision,
                            },
                            returned: read.returned.max(invoked),
                            ..completed
                        }),
                        None => history.add_pending(
                            with_unseen_value(call),
                            PendingOperation { original_index, invoked },
                        ),
                    }
                }
                (OperationOutcome::Unknown, RegisterCall::Delete { .. }) => {
                    history.add_pending(call, PendingOperation { original_index, invoked })
                }
                _ => history.completed.push(completed),
            }
        }
        history.completed.sort_by_key(|completed| completed.invoked);
        history
            .pending
            .iter_mut()
            .for_each(|group| group.operations.sort_by_key(|pending| pending.invoked));
        history
    }

    fn add_pending(&mut self, call: RegisterCall, pending: PendingOperation) {
        match self.pending.iter_mut().find(|group| group.call == call) {
            Some(group) => group.operations.push(pending),
            None => self.pending.push(PendingGroup { call, operations: vec![pending] }),
        }
    }
}

/// A placeholder for the value of any put that no read returned.
pub(super) const UNSEEN: u64 = u64::MAX;

fn with_unseen_value(call: RegisterCall) -> RegisterCall {
    match call {
        RegisterCall::Put { condition, ttl, .. } => {
            RegisterCall::Put { value: UNSEEN, condition, ttl }
        }
        call => call,
    }
}

/// Maps each value to the first read that returned it.
fn first_reads(operations: &[&RegisterOperation]) -> HashMap<u64, FirstRead> {
    let mut first_reads: HashMap<u64, FirstRead> = HashMap::new();
    for operation in operations {
        if let OperationOutcome::Found { value, version, revision } = operation.outcome {
            let read = FirstRead { version, revision, returned: operation.returned };
            match first_reads.get(&value) {
                Some(earlier) if earlier.returned <= read.returned => {}
                _ => drop(first_reads.insert(value, read)),
            }
        }
    }
    first_reads
}
