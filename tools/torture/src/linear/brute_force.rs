//! A brute-force linearizability checker, which tries every order. It is slow and simple, and serves as the test oracle for the search.

use super::operation::{Answer, Operation};
use super::register::Register;

/// Whether one key's operations are linearizable.
pub(super) fn is_linearizable(operations: &[Operation]) -> bool {
    let relevant: Vec<&Operation> =
        operations.iter().filter(|operation| operation.answer != Answer::NotApplied).collect();
    extends(Register::EMPTY, &relevant)
}

fn extends(register: Register, missing: &[&Operation]) -> bool {
    if missing.iter().all(|operation| operation.end().is_none()) {
        return true;
    }
    let first_end = missing.iter().filter_map(|operation| operation.end()).min();
    if first_end
        .and_then(|end| register.expired(end))
        .is_some_and(|register| extends(register, missing))
    {
        return true;
    }
    (0..missing.len()).any(|at| {
        let operation = missing[at];
        let too_early =
            missing.iter().any(|other| other.end().is_some_and(|end| end < operation.invoked));
        let mut rest = missing.to_vec();
        rest.remove(at);
        !too_early
            && register
                .after(operation.call, operation.answer, operation.invoked)
                .is_some_and(|register| extends(register, &rest))
    })
}
