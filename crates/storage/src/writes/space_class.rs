//! Defines how far a write may fill the disk. The service chooses the class of a write, and the
//! store that commits it compares that class with the free bytes on its disk.

use kvstore_types::WriteBatch;

use crate::limits::{ESSENTIAL_FREE_BYTES_MIN, RESERVE_FREE_BYTES_MIN};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpaceClass {
    /// New data, which stops at the free-space threshold.
    Ordinary,
    /// A write that keeps a worker running.
    Reserve,
    /// A write that stores something, but whose rejection would lose a job or block the recovery.
    Essential,
    /// Deletes, pops and trims.
    Removal,
}

impl SpaceClass {
    /// Returns the class that a batch has unless the service chooses another one.
    #[must_use]
    pub fn of(batch: &WriteBatch) -> Self {
        if batch.frees_space() { Self::Removal } else { Self::Ordinary }
    }

    /// Returns the free space below which writes of this class are rejected.
    #[must_use]
    pub const fn min_free_bytes(self, threshold_bytes: u64) -> u64 {
        match self {
            Self::Ordinary => threshold_bytes,
            Self::Reserve => RESERVE_FREE_BYTES_MIN,
            Self::Essential => ESSENTIAL_FREE_BYTES_MIN,
            Self::Removal => 0,
        }
    }
}
