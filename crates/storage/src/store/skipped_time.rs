//! Defines `SkippedTime`, with which a store reports that its clock is on probation.

use kvstore_types::Timestamp;

/// The time that the store clock has jumped over, while that jump may still turn out to be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkippedTime {
    /// The latest time that has certainly passed. It keeps advancing from the time before the jump.
    pub after: Timestamp,
    /// The time to which the clock has jumped.
    pub until: Timestamp,
}
