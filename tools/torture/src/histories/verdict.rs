//! Judges a recorded history: whether it is linearizable, and whether enough operations succeeded during faults for the result to be
//! meaningful.

use std::path::Path;
use std::time::Duration;

use super::{record::Record, recorder::is_success};
use crate::linear::{self, Answer, Call, Operation};

/// The start and the end of a fault, by the recording's clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    pub(crate) from: u64,
    pub(crate) to: u64,
}

/// The minimum coverage of a history. With less, a passed check is not meaningful.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Coverage {
    /// Successful operations in all.
    pub(crate) successes: usize,
    /// Successful operations during faults.
    pub(crate) during_faults: usize,
}

/// Statistics of one history or the sum of many.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) histories: u32,
    pub(crate) reads: usize,
    pub(crate) writes: usize,
    pub(crate) conditional: usize,
    pub(crate) refused: usize,
    pub(crate) during_faults: usize,
    pub(crate) unknown: usize,
    /// The highest latency of a successful operation, in nanoseconds.
    pub(crate) slowest: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: Tally) {
        self.histories += other.histories;
        self.reads += other.reads;
        self.writes += other.writes;
        self.conditional += other.conditional;
        self.refused += other.refused;
        self.during_faults += other.during_faults;
        self.unknown += other.unknown;
        self.slowest = self.slowest.max(other.slowest);
    }

    /// "histories: 3, with 12 reads, ..."
    pub(crate) fn text(&self) -> String {
        format!(
            "histories: {}, with {} reads, {} writes, {} conditional writes, {} refused; {} of these amid faults, the slowest in {:.2?}; {} unknown",
            self.histories,
            self.reads,
            self.writes,
            self.conditional,
            self.refused,
            self.during_faults,
            Duration::from_nanos(self.slowest),
            self.unknown
        )
    }

    fn count<'a>(operations: impl Iterator<Item = &'a Operation>) -> Tally {
        let mut tally = Tally::default();
        for operation in operations {
            if is_success(operation) {
                tally.slowest =
                    tally.slowest.max(operation.returned.saturating_sub(operation.invoked));
            }
            match (operation.call, operation.answer) {
                (Call::Get, Answer::Unknown) | (_, Answer::NotApplied) => {}
                (_, Answer::Unknown) => tally.unknown += 1,
                (_, Answer::Refused { .. }) => tally.refused += 1,
                (Call::Get, _) => tally.reads += 1,
                (
                    Call::Put { condition: Some(_), .. }
                    | Call::Delete { condition: Some(_) }
                    | Call::Check { .. },
                    _,
                ) => tally.conditional += 1,
                (Call::Put { .. } | Call::Delete { .. }, _) => tally.writes += 1,
            }
        }
        tally
    }

    const fn successes(&self) -> usize {
        self.reads + self.writes + self.conditional + self.refused
    }
}

impl Record {
    /// Checks the history and appends what is wrong to `faults`. A history with a fault is written to the file `keep`.
    pub(crate) fn judge(
        &self,
        spans: &[Span],
        min: Coverage,
        keep: &Path,
        faults: &mut Vec<String>,
    ) -> Tally {
        let known = faults.len();
        let is_during = |operation: &&Operation| {
            is_success(operation)
                && spans
                    .iter()
                    .any(|span| operation.invoked >= span.from && operation.returned <= span.to)
        };
        let during = Tally::count(self.operations.iter().filter(is_during));
        let tally = Tally {
            histories: 1,
            during_faults: during.successes(),
            ..Tally::count(self.operations.iter())
        };
        faults.extend(self.invalid.iter().cloned());
        for (found, needed, what) in [
            (tally.successes(), min.successes, "in all"),
            (during.successes(), min.during_faults, "amid faults"),
        ] {
            if found < needed {
                faults.push(format!(
                    "only {found} operations succeeded {what}; a meaningful history needs {needed}"
                ));
            }
        }
        for (found, what) in [
            (during.reads, "read"),
            (during.writes, "write"),
            (during.conditional, "conditional write"),
        ] {
            if found == 0 && min.during_faults > 0 {
                faults.push(format!("no {what} succeeded amid faults"));
            }
        }
        faults.extend(linear::check(&self.operations).iter().map(ToString::to_string));
        if faults.len() > known {
            self.keep(keep, faults);
        }
        tally
    }

    /// Writes the operations to a file for inspection.
    fn keep(&self, path: &Path, faults: &mut Vec<String>) {
        let lines: String = self
            .operations
            .iter()
            .map(|operation| format!("{} {operation}\n", operation.key))
            .collect();
        match std::fs::write(path, lines) {
            Ok(()) => faults.push(format!("the history is in {}", path.display())),
            Err(error) => {
                faults.push(format!("the history could not be kept in {}: {error}", path.display()))
            }
        }
    }
}
