//! `ReadTier`: what a read may wait for.

/// How far a read may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadTier {
    /// The cache of entries only. [`WouldBlock`](kvstore_storage::EngineError::WouldBlock) where it does not know the key.
    Cache,
    /// Memory only: fit for an async worker, as long as it is asked for a few entries. [`WouldBlock`](kvstore_storage::EngineError::WouldBlock) where that does
    /// not do.
    Memory,
    /// The disk too: for a blocking thread.
    Disk,
}
