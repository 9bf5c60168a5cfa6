//! Defines `WritePressure`, with which an engine asks for bulk writes to be delayed.

/// How much bulk work an engine can absorb without making all writes wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WritePressure {
    None,
    /// Compaction is behind, and keeps up with this many bytes per second.
    Limited(u64),
    /// A buffer is full, and is being emptied.
    Full,
}
