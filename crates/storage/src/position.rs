//! `Position`: how far a history went.

use kvstore_types::{Revision, Timestamp};

/// Where an engine is in its history. Saved with each group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// The last revision that was used.
    pub revision: Revision,
    /// The last stamp that was given.
    pub stamp: Timestamp,
}
