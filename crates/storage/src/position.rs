//! `Position`: how far a history went.

use kvstore_types::{Revision, Timestamp};

/// Where an engine is in its history. Saved with each group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    pub revision: Revision,
    pub stamp: Timestamp,
}
