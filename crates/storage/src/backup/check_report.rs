//! What a check of stored data finds, and how it tells: the form that reports have, whatever engine wrote the data.

use crate::position::Position;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Where: a part of the store, or a file.
    pub location: String,
    /// Which record, as it is stored. It may hold any bytes.
    pub key: Option<Vec<u8>>,
    pub description: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckProgress {
    pub items: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Records in all, about.
    pub items_expected: u64,
}

/// Who is told while a check runs. It can take long, so nothing waits for its end.
pub trait CheckObserver {
    fn finding(&mut self, finding: Finding);
    /// Something that is worth knowing and no damage.
    fn note(&mut self, note: String);
    /// How far it is; called often.
    fn progress(&mut self, progress: CheckProgress);
    /// Whether the check is cancelled. It ends soon then, and later findings mean nothing.
    fn is_cancelled(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckSummary {
    pub findings: u64,
    pub items: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// The position of the contents, where it could be read.
    pub position: Option<Position>,
}
