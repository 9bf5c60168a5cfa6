//! Defines `Position`, a point in the history of a store.

use kvstore_types::{Revision, Timestamp};

/// The revision and timestamp that an engine has reached. It is saved with each commit group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    pub revision: Revision,
    pub stamp: Timestamp,
}
