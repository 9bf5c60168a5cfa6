//! Describes a linearizability violation. The report shows the first operation whose outcome no
//! order can explain, along with the operations around it.

use std::fmt;

use super::model::History;
use super::operation::{OperationOutcome, RegisterCall, RegisterOperation};
use super::register::Register;
use super::search::PartialLinearization;

#[derive(Debug)]
pub(crate) struct Violation {
    key: String,
    /// The operation whose outcome cannot be explained.
    pub(crate) offender: Option<RegisterOperation>,
    /// The possible states of the key before the offending operation.
    registers: Vec<Register>,
    /// The last operations of a partial linearization.
    before: Vec<RegisterOperation>,
    /// Operations that are concurrent with the offending one and are not listed in `before`.
    concurrent: Vec<RegisterOperation>,
    /// The put that wrote the value or revision that the offending operation returned.
    writer: Option<RegisterOperation>,
    operations: usize,
    pending: usize,
}

/// The maximum number of concurrent operations in the report.
const MAX_REPORTED_CONCURRENT: usize = 16;

impl Violation {
    pub(super) fn new(
        key: &str,
        operations: &[&RegisterOperation],
        history: &History<Register>,
        partial: &PartialLinearization<Register>,
    ) -> Violation {
        let operation_at =
            |index: &usize| operations.get(*index).map(|operation| (*operation).clone());
        let offender = partial.original_index.as_ref().and_then(operation_at);
        let concurrent = operations.iter().enumerate().filter(|(index, operation)| {
            offender.as_ref().is_some_and(|offender| overlaps(operation, offender))
                && partial.original_index != Some(*index)
                && !partial.order.contains(index)
                && operation.outcome != OperationOutcome::NotApplied
        });
        Violation {
            key: key.to_owned(),
            concurrent: concurrent.map(|(_, operation)| (*operation).clone()).collect(),
            writer: offender.as_ref().and_then(|offender| writer(operations, offender)),
            offender,
            registers: partial.states.clone(),
            before: partial.order.iter().filter_map(operation_at).collect(),
            operations: operations.len(),
            pending: history.pending.iter().map(|group| group.operations.len()).sum(),
        }
    }
}

/// Returns whether two operations were concurrent. Strictly, a pending operation is concurrent with
/// all later ones, but the report includes it only if it was invoked while the offending operation
/// was running.
fn overlaps(operation: &RegisterOperation, offender: &RegisterOperation) -> bool {
    let ended = operation.response_time().unwrap_or(operation.returned);
    operation.invoked <= offender.returned && ended >= offender.invoked
}

/// Finds the put that wrote the value or revision that `offender` returned.
fn writer(
    operations: &[&RegisterOperation],
    offender: &RegisterOperation,
) -> Option<RegisterOperation> {
    let is_writer =
        |operation: &RegisterOperation| match (offender.outcome, operation.call, operation.outcome)
        {
            (
                OperationOutcome::Found { value, .. },
                RegisterCall::Put { value: written, .. },
                _,
            ) => value == written,
            (
                OperationOutcome::PreconditionFailed { current: Some(current) },
                RegisterCall::Put { .. },
                OperationOutcome::Stored { revision, .. },
            ) => current == revision,
            _ => false,
        };
    operations.iter().find(|operation| is_writer(operation)).map(|operation| (*operation).clone())
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: no order of its {} operations explains the responses ({} pending)",
            self.key, self.operations, self.pending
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
        for operation in self.concurrent.iter().take(MAX_REPORTED_CONCURRENT) {
            write!(f, "\n      {operation}")?;
        }
        if self.concurrent.len() > MAX_REPORTED_CONCURRENT {
            write!(f, "\n      and {} more", self.concurrent.len() - MAX_REPORTED_CONCURRENT)?;
        }
        Ok(())
    }
}
