//! Checks that a recorded history is linearizable, and that enough operations succeeded during
//! faults for the result to be meaningful.

use std::path::Path;
use std::time::Duration;

use super::{record::RecordedHistory, recorder::is_success};
use crate::linear::{self, OperationOutcome, RegisterCall, RegisterOperation};

/// The start and end of a fault, measured by the recording's clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FaultSpan {
    pub(crate) from: u64,
    pub(crate) to: u64,
}

/// The minimum coverage that a history needs for a passing check to be meaningful.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Coverage {
    /// The total number of successful operations.
    pub(crate) successes: usize,
    /// The number of operations that succeeded during faults.
    pub(crate) during_faults: usize,
}

/// Statistics for one history, or the sum over several histories.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HistoryStats {
    pub(crate) histories: u32,
    pub(crate) reads: usize,
    pub(crate) writes: usize,
    pub(crate) conditional: usize,
    pub(crate) failed_preconditions: usize,
    pub(crate) during_faults: usize,
    pub(crate) unknown: usize,
    /// The highest latency of a successful operation, in nanoseconds.
    pub(crate) slowest: u64,
}

impl HistoryStats {
    pub(crate) fn add(&mut self, other: HistoryStats) {
        self.histories += other.histories;
        self.reads += other.reads;
        self.writes += other.writes;
        self.conditional += other.conditional;
        self.failed_preconditions += other.failed_preconditions;
        self.during_faults += other.during_faults;
        self.unknown += other.unknown;
        self.slowest = self.slowest.max(other.slowest);
    }

    /// Formats the statistics for the report.
    pub(crate) fn summary(&self) -> String {
        format!(
            "histories: {}, with {} reads, {} writes, {} conditional writes and {} failed \
             preconditions; {} of these during faults; highest latency {:.2?}; {} unknown \
             outcomes",
            self.histories,
            self.reads,
            self.writes,
            self.conditional,
            self.failed_preconditions,
            self.during_faults,
            Duration::from_nanos(self.slowest),
            self.unknown
        )
    }

    fn count<'a>(operations: impl Iterator<Item = &'a RegisterOperation>) -> HistoryStats {
        let mut stats = HistoryStats::default();
        for operation in operations {
            if is_success(operation) {
                stats.slowest =
                    stats.slowest.max(operation.returned.saturating_sub(operation.invoked));
            }
            match (operation.call, operation.outcome) {
                (RegisterCall::Get, OperationOutcome::Unknown)
                | (_, OperationOutcome::NotApplied) => {}
                (_, OperationOutcome::Unknown) => stats.unknown += 1,
                (_, OperationOutcome::PreconditionFailed { .. }) => stats.failed_preconditions += 1,
                (RegisterCall::Get, _) => stats.reads += 1,
                (
                    RegisterCall::Put { condition: Some(_), .. }
                    | RegisterCall::Delete { condition: Some(_) }
                    | RegisterCall::Check { .. },
                    _,
                ) => stats.conditional += 1,
                (RegisterCall::Put { .. } | RegisterCall::Delete { .. }, _) => stats.writes += 1,
            }
        }
        stats
    }

    const fn successes(&self) -> usize {
        self.reads + self.writes + self.conditional + self.failed_preconditions
    }
}

impl RecordedHistory {
    /// Checks the history and appends any violations to `violations`. If there are any, the history
    /// is saved to `output_path`.
    pub(crate) fn verify(
        &self,
        spans: &[FaultSpan],
        min: Coverage,
        output_path: &Path,
        violations: &mut Vec<String>,
    ) -> HistoryStats {
        let previous_count = violations.len();
        let is_during = |operation: &&RegisterOperation| {
            is_success(operation)
                && spans
                    .iter()
                    .any(|span| operation.invoked >= span.from && operation.returned <= span.to)
        };
        let during = HistoryStats::count(self.operations.iter().filter(is_during));
        let stats = HistoryStats {
            histories: 1,
            during_faults: during.successes(),
            ..HistoryStats::count(self.operations.iter())
        };
        violations.extend(self.invalid.iter().cloned());
        for (found, needed, description) in [
            (stats.successes(), min.successes, "in total"),
            (during.successes(), min.during_faults, "during faults"),
        ] {
            if found < needed {
                violations.push(format!(
                    "only {found} operations succeeded {description}; a meaningful history needs \
                     {needed}"
                ));
            }
        }
        for (found, description) in [
            (during.reads, "read"),
            (during.writes, "write"),
            (during.conditional, "conditional write"),
        ] {
            if found == 0 && min.during_faults > 0 {
                violations.push(format!("no {description} succeeded during faults"));
            }
        }
        violations.extend(linear::check(&self.operations).iter().map(ToString::to_string));
        if violations.len() > previous_count {
            self.save(output_path, violations);
        }
        stats
    }

    /// Writes the operations to a file for inspection.
    fn save(&self, path: &Path, violations: &mut Vec<String>) {
        let lines: String = self
            .operations
            .iter()
            .map(|operation| format!("{} {operation}\n", operation.key))
            .collect();
        match std::fs::write(path, lines) {
            Ok(()) => violations.push(format!("the history was saved to {}", path.display())),
            Err(error) => {
                violations.push(format!("cannot save the history to {}: {error}", path.display()))
            }
        }
    }
}
