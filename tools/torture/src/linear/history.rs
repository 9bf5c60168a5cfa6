//! Prepares the history of one key for the search by splitting it into completed operations and
//! pending operations, whose outcome is unknown.

use std::collections::HashMap;

use super::model::{CompletedOperation, History, PendingOperation};
use super::operation::{OperationOutcome, RegisterCall, RegisterOperation};
use super::register::{Register, UNSEEN};

/// The metadata of the first read that returned a value.
struct FirstRead {
    version: u64,
    revision: u64,
    returned: u64,
}

pub(super) fn key_history(operations: &[&RegisterOperation]) -> History<Register> {
    let first_reads = first_reads(operations);
    let mut history = History::new();
    for (original_index, operation) in operations.iter().enumerate() {
        let RegisterOperation { call, outcome, invoked, returned, .. } = **operation;
        let completed = CompletedOperation {
            original_index,
            call,
            outcome,
            invoked,
            returned,
            follows_previous: false,
        };
        match (outcome, call) {
            (OperationOutcome::NotApplied, _)
            | (OperationOutcome::Unknown, RegisterCall::Get | RegisterCall::Check { .. }) => {}
            (OperationOutcome::Unknown, RegisterCall::Put { value, .. }) => {
                match first_reads.get(&value) {
                    // A read returned this put's value, so the put took effect before that
                    // read's response.
                    Some(read) => history.add_completed(CompletedOperation {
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
            _ => history.add_completed(completed),
        }
    }
    history
}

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
