//! A brute-force linearizability checker that tries every order. It is slow but simple, so it
//! serves as the test oracle for the search.

use super::operation::{OperationOutcome, RegisterOperation};
use super::register::Register;

/// Returns whether the operations on one key are linearizable.
pub(super) fn is_linearizable(operations: &[RegisterOperation]) -> bool {
    let relevant: Vec<&RegisterOperation> = operations
        .iter()
        .filter(|operation| operation.outcome != OperationOutcome::NotApplied)
        .collect();
    can_linearize(Register::EMPTY, &relevant)
}

fn can_linearize(register: Register, remaining: &[&RegisterOperation]) -> bool {
    if remaining.iter().all(|operation| operation.response_time().is_none()) {
        return true;
    }
    let first_end = remaining.iter().filter_map(|operation| operation.response_time()).min();
    if first_end
        .and_then(|end| register.expired(end))
        .is_some_and(|register| can_linearize(register, remaining))
    {
        return true;
    }
    (0..remaining.len()).any(|index| {
        let operation = remaining[index];
        let too_early = remaining
            .iter()
            .any(|other| other.response_time().is_some_and(|end| end < operation.invoked));
        let mut rest = remaining.to_vec();
        rest.remove(index);
        !too_early
            && register
                .apply(operation.call, operation.outcome, operation.invoked)
                .is_some_and(|register| can_linearize(register, &rest))
    })
}
