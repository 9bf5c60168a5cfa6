//! Defines `StoreState`, whose names are used in responses, in logs and between nodes.

/// Indicates which requests a store can serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreState {
    /// The store serves reads and writes.
    Ready,
    /// The store serves reads, but rejects puts because the disk is nearly full.
    DiskFull,
    /// The store serves reads, but rejects new writes until a stalled write finishes.
    Stalled,
    /// The store serves reads of intact data, but rejects writes because background work found
    /// corruption.
    Corrupt,
    /// The store serves reads, but the underlying storage does not accept writes.
    ReadOnly,
    /// The underlying storage is unreachable, possibly only temporarily.
    Unreachable,
    /// The store is shutting down.
    Stopping,
    /// A write failed, and the process is about to exit.
    Failed,
}

impl StoreState {
    const ALL: [Self; 8] = [
        Self::Ready,
        Self::DiskFull,
        Self::Stalled,
        Self::Corrupt,
        Self::ReadOnly,
        Self::Unreachable,
        Self::Stopping,
        Self::Failed,
    ];

    /// Returns whether the store serves reads in this state. Writes are accepted or rejected
    /// individually.
    #[must_use]
    pub const fn serves_reads(self) -> bool {
        matches!(
            self,
            Self::Ready | Self::DiskFull | Self::Stalled | Self::Corrupt | Self::ReadOnly
        )
    }

    /// Parses a name returned by [`Self::as_str`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == name)
    }

    /// Returns the name of the state in responses and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::DiskFull => "disk_full",
            Self::Stalled => "stalled",
            Self::Corrupt => "damaged",
            Self::ReadOnly => "read_only",
            Self::Unreachable => "unreachable",
            Self::Stopping => "stopping",
            Self::Failed => "failed",
        }
    }
}
