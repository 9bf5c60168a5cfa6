//! The results and progress reports of an integrity check. These types are independent of the
//! storage engine.

use crate::position::Position;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckFinding {
    /// The part of the store, or the file, in which the problem was found.
    pub location: String,
    /// The raw key of the affected record, which may contain arbitrary bytes.
    pub key: Option<Vec<u8>>,
    pub description: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckProgress {
    pub items: u64,
    /// The total size of the keys and values checked so far.
    pub bytes: u64,
    /// An estimate of the total number of records.
    pub items_expected: u64,
}

/// Receives reports while a check runs. A check can take a long time, so results are reported as
/// they are found.
pub trait CheckObserver {
    fn finding(&mut self, finding: CheckFinding);
    /// Reports useful information that does not indicate corruption.
    fn note(&mut self, note: String);
    /// Reports progress. This is called frequently.
    fn progress(&mut self, progress: CheckProgress);
    /// Returns whether the check is canceled. A canceled check stops soon, and any further findings
    /// are meaningless.
    fn is_cancelled(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckSummary {
    pub findings: u64,
    pub items: u64,
    /// The total size of the checked keys and values.
    pub bytes: u64,
    /// The position of the checked data, if it could be read.
    pub position: Option<Position>,
}
