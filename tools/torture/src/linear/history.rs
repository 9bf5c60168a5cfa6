//! `History`: the history of one key, prepared for the search: completed operations, and pending ones, whose effect is unknown.

use std::collections::HashMap;

use super::operation::{Answer, Call, Operation};

/// A completed operation, which took effect between its invocation and its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Completed {
    /// Its index in the original list of operations.
    pub(super) origin: usize,
    pub(super) call: Call,
    pub(super) answer: Answer,
    pub(super) invoked: u64,
    pub(super) returned: u64,
}

/// A pending operation, which took effect at any time after its invocation, or never.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pending {
    pub(super) origin: usize,
    pub(super) invoked: u64,
}

/// Pending operations with the same effect, by invocation time. They are indistinguishable, so it is enough to try them in this order
/// (symmetry reduction).
#[derive(Debug)]
pub(super) struct PendingGroup {
    pub(super) call: Call,
    pub(super) operations: Vec<Pending>,
}

#[derive(Debug)]
pub(super) struct History {
    /// By invocation time.
    pub(super) completed: Vec<Completed>,
    pub(super) pending: Vec<PendingGroup>,
}

impl Completed {
    /// The revision that a put returned.
    pub(super) const fn stored(&self) -> Option<u64> {
        match self.answer {
            Answer::Stored { revision, .. } => Some(revision),
            _ => None,
        }
    }
}

/// The metadata that a read returned with a value.
struct FirstRead {
    version: u64,
    revision: u64,
    returned: u64,
}

impl History {
    pub(super) fn of(operations: &[&Operation]) -> History {
        let first_reads = first_reads(operations);
        let mut history = History { completed: Vec::new(), pending: Vec::new() };
        for (origin, operation) in operations.iter().enumerate() {
            let Operation { call, answer, invoked, returned, .. } = **operation;
            let completed = Completed { origin, call, answer, invoked, returned };
            match (answer, call) {
                (Answer::NotApplied, _) | (Answer::Unknown, Call::Get | Call::Check { .. }) => {}
                (Answer::Unknown, Call::Put { value, .. }) => match first_reads.get(&value) {
                    // A read returned its value, so it took effect before the response to that read.
                    Some(read) => history.completed.push(Completed {
                        answer: Answer::Stored { version: read.version, revision: read.revision },
                        returned: read.returned.max(invoked),
                        ..completed
                    }),
                    None => history.add_pending(unseen(call), Pending { origin, invoked }),
                },
                (Answer::Unknown, Call::Delete { .. }) => {
                    history.add_pending(call, Pending { origin, invoked })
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

    fn add_pending(&mut self, call: Call, pending: Pending) {
        match self.pending.iter_mut().find(|group| group.call == call) {
            Some(group) => group.operations.push(pending),
            None => self.pending.push(PendingGroup { call, operations: vec![pending] }),
        }
    }
}

/// Stands for the values of all puts that no read returned.
pub(super) const UNSEEN: u64 = u64::MAX;

fn unseen(call: Call) -> Call {
    match call {
        Call::Put { condition, ttl, .. } => Call::Put { value: UNSEEN, condition, ttl },
        call => call,
    }
}

/// For each value, the read that returned it first.
fn first_reads(operations: &[&Operation]) -> HashMap<u64, FirstRead> {
    let mut first_reads: HashMap<u64, FirstRead> = HashMap::new();
    for operation in operations {
        if let Answer::Found { value, version, revision } = operation.answer {
            let read = FirstRead { version, revision, returned: operation.returned };
            match first_reads.get(&value) {
                Some(earlier) if earlier.returned <= read.returned => {}
                _ => drop(first_reads.insert(value, read)),
            }
        }
    }
    first_reads
}
