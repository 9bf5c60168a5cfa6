//! A linearizability checker. A history is linearizable if some sequential order of its operations
//! is consistent with real time and explains every response (Herlihy and Wing, 1990).
//!
//! Linearizability is compositional, so each key is checked independently (P-compositionality; Horn
//! and Kroening, 2015). The algorithm is that of Wing and Gong (1993), with memoization of visited
//! states (Lowe, 2017). The checker works only on recorded operations and does not depend on the
//! server. [`search()`] accepts any [`Model`], and [`check`] applies it to single keys.

#[cfg(test)]
mod brute_force;
mod history;
mod model;
mod operation;
#[cfg(test)]
mod property;
mod register;
mod search;
mod state;
#[cfg(test)]
mod tests;
mod violation;

use std::collections::BTreeMap;

pub(crate) use model::{CompletedOperation, History, Model, PendingOperation};
pub(crate) use operation::{OperationOutcome, RegisterCall, RegisterCondition, RegisterOperation};
pub(crate) use search::{PartialLinearization, SearchOutcome, search};
pub(crate) use violation::Violation;

/// The maximum number of states that the search visits per key.
const MAX_STATES: usize = 2_000_000;

/// The reason why a history was not accepted.
#[derive(Debug)]
pub(crate) enum CheckFailure {
    /// The history is not linearizable.
    NotLinearizable(Box<Violation>),
    /// The search reached its state limit without a result.
    Undecided { key: String },
}

/// Checks the operations of every key, and returns at most one failure per key.
pub(crate) fn check(operations: &[RegisterOperation]) -> Vec<CheckFailure> {
    let mut keys: BTreeMap<&str, Vec<&RegisterOperation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys.into_iter().filter_map(|(key, operations)| check_key(key, &operations)).collect()
}

fn check_key(key: &str, operations: &[&RegisterOperation]) -> Option<CheckFailure> {
    let history = history::key_history(operations);
    match search(&history, MAX_STATES) {
        SearchOutcome::Linearizable => None,
        SearchOutcome::NotLinearizable(partial) => Some(CheckFailure::NotLinearizable(Box::new(
            Violation::new(key, operations, &history, &partial),
        ))),
        SearchOutcome::LimitReached => Some(CheckFailure::Undecided { key: key.to_owned() }),
    }
}

impl std::fmt::Display for CheckFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CheckFailure::NotLinearizable(violation) => violation.fmt(f),
            CheckFailure::Undecided { key } => {
                write!(f, "{key}: the search was undecided after {MAX_STATES} states")
            }
        }
    }
}
