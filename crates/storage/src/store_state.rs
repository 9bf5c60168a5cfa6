//! `StoreState`: whether a store serves, in one word that answers, logs and other nodes share.

/// Whether a store serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreState {
    /// It reads and writes.
    Ready,
    /// It reads; puts are refused since the disk is nearly full.
    DiskFull,
    /// It reads; a write has been under way for so long that others are refused until it ends.
    Stalled,
    /// It reads what is sound; writes are refused since damage was found in the background.
    Corrupt,
    /// It reads; what keeps the data takes no writes.
    ReadOnly,
    /// What keeps the data can't be reached; it may come back.
    Unreachable,
    /// It is shutting down.
    Stopping,
    /// A write failed; the process is about to exit.
    Failed,
}

impl StoreState {
    #[rustfmt::skip]
    const ALL: [Self; 8] = [
        Self::Ready, Self::DiskFull, Self::Stalled, Self::Corrupt, Self::ReadOnly, Self::Unreachable, Self::Stopping, Self::Failed,
    ];

    /// Whether it reads. Whoever asks it for a write is told whether it takes that.
    #[must_use]
    pub const fn serves_reads(self) -> bool {
        matches!(
            self,
            Self::Ready | Self::DiskFull | Self::Stalled | Self::Corrupt | Self::ReadOnly
        )
    }

    /// The state of this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == name)
    }

    /// The state's name in answers and logs.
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
