//! Limits the storage tiers that a read may access, and therefore how long it may block.

/// The slowest tier that a read may access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadTier {
    /// Only the entry cache and the key filter. Returns
    /// [`WouldBlock`](kvstore_storage::EngineError::WouldBlock) if they cannot decide.
    Cache,
    /// Only data in memory, which is safe on an async worker for a small number of entries. Returns
    /// [`WouldBlock`](kvstore_storage::EngineError::WouldBlock) if the read needs the disk.
    Memory,
    /// Memory and disk. Use this only on a thread that may block.
    Disk,
}
