//! `Violation`: the counterexample to linearizability: the first operation whose result no order explains, and those around it.

use std::fmt;

use super::history::History;
use super::operation::{Answer, Call, Operation};
use super::register::Register;
use super::search::PartialLinearization;

#[derive(Debug)]
pub(crate) struct Violation {
    key: String,
    /// The operation whose result can't be explained.
    pub(crate) offender: Option<Operation>,
    /// The possible states of the key before it.
    registers: Vec<Register>,
    /// The last operations of a partial linearization.
    before: Vec<Operation>,
    /// Concurrent operations that are not among those before.
    concurrent: Vec<Operation>,
    /// The put that wrote the value or the revision in the result.
    writer: Option<Operation>,
    operations: usize,
    unanswered: usize,
}

/// The maximum number of concurrent operations in the report.
const CONCURRENT_MAX: usize = 16;

impl Violation {
    pub(super) fn of(
        key: &str,
        operations: &[&Operation],
        history: &History,
        partial: &PartialLinearization,
    ) -> Violation {
        let at = |origin: &usize| operations.get(*origin).map(|operation| (*operation).clone());
        let offender = partial.origin.as_ref().and_then(at);
        let concurrent = operations.iter().enumerate().filter(|(origin, operation)| {
            offender.as_ref().is_some_and(|offender| overlap(operation, offender))
                && partial.origin != Some(*origin)
                && !partial.order.contains(origin)
                && operation.answer != Answer::NotApplied
        });
        Violation {
            key: key.to_owned(),
            concurrent: concurrent.map(|(_, operation)| (*operation).clone()).collect(),
            writer: offender.as_ref().and_then(|offender| writer(operations, offender)),
            offender,
            registers: partial.registers.clone(),
            before: partial.order.iter().filter_map(at).collect(),
            operations: operations.len(),
            unanswered: history.pending.iter().map(|group| group.operations.len()).sum(),
        }
    }
}

/// Whether two operations were concurrent. A pending operation is concurrent with everything after it; here it counts only if it was
/// invoked while the other one ran.
fn overlap(operation: &Operation, offender: &Operation) -> bool {
    let ended = operation.end().unwrap_or(operation.returned);
    operation.invoked <= offender.returned && ended >= offender.invoked
}

/// The put that wrote the value or the revision in the offender's result.
fn writer(operations: &[&Operation], offender: &Operation) -> Option<Operation> {
    let is_writer =
        |operation: &Operation| match (offender.answer, operation.call, operation.answer) {
            (Answer::Found { value, .. }, Call::Put { value: written, .. }, _) => value == written,
            (
                Answer::Refused { current: Some(current) },
                Call::Put { .. },
                Answer::Stored { revision, .. },
            ) => current == revision,
            _ => false,
        };
    operations.iter().find(|operation| is_writer(operation)).map(|operation| (*operation).clone())
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: no order of its {} operations explains the answers ({} without one)",
            self.key, self.operations, self.unanswered
        )?;
        for operation in &self.before {
            write!(f, "\n      {operation}")?;
        }
        for (n, register) in self.registers.iter().enumerate() {
            write!(
                f,
                "\n    {} {register}",
                if n == 0 { "then the key is" } else { "             or" }
            )?;
        }
        if let Some(offender) = &self.offender {
            write!(f, "\n    > {offender}")?;
        }
        if let Some(writer) = &self.writer {
            write!(f, "\n    written by\n      {writer}")?;
        }
        if !self.concurrent.is_empty() {
            f.write_str("\n    at the same time")?;
        }
        for operation in self.concurrent.iter().take(CONCURRENT_MAX) {
            write!(f, "\n      {operation}")?;
        }
        if self.concurrent.len() > CONCURRENT_MAX {
            write!(f, "\n      and {} more", self.concurrent.len() - CONCURRENT_MAX)?;
        }
        Ok(())
    }
}
