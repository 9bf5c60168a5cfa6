//! Linearizability checker: whether one sequential order of the operations, consistent with real time, explains every response (Herlihy
//! and Wing, 1990).
//!
//! Linearizability is compositional, so each key is checked alone (P-compositionality; Horn and Kroening, 2015). The algorithm is that
//! of Wing and Gong (1993), with memoization of visited states (Lowe, 2017). It knows operations only, and nothing of servers.

#[cfg(test)]
mod brute_force;
mod history;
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

pub(crate) use operation::{Call, Condition, Operation, OperationOutcome};
pub(crate) use violation::Violation;

/// The maximum number of states that the search visits per key.
const MAX_STATES: usize = 2_000_000;

/// The reason why a history is not accepted.
#[derive(Debug)]
pub(crate) enum CheckFailure {
    /// The history is not linearizable.
    NotLinearizable(Box<Violation>),
    /// The search reached its limit without a result.
    Undecided { key: String },
}

/// Checks the operations of every key. Returns at most one fault per key.
pub(crate) fn check(operations: &[Operation]) -> Vec<CheckFailure> {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys.into_iter().filter_map(|(key, operations)| check_key(key, &operations)).collect()
}

fn check_key(key: &str, operations: &[&Operation]) -> Option<CheckFailure> {
    let history = history::KeyHistory::new(operations);
    match search::search(&history, MAX_STATES) {
        search::SearchOutcome::Linearizable => None,
        search::SearchOutcome::NotLinearizable(partial) => Some(CheckFailure::NotLinearizable(
            Box::new(Violation::new(key, operations, &history, &partial)),
        )),
        search::SearchOutcome::LimitReached => {
            Some(CheckFailure::Undecided { key: key.to_owned() })
        }
    }
}

impl std::fmt::Display for CheckFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CheckFailure::NotLinearizable(violation) => violation.fmt(f),
            CheckFailure::Undecided { key } => {
                write!(f, "{key}: undecided after {MAX_STATES} states of the search")
            }
        }
    }
}
