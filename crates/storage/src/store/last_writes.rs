//! Defines `LastWrites`, from which a store without a change feed can tell that a missing key has
//! been written.

use std::time::Duration;

use kvstore_types::Revision;

use crate::StoreError;

/// The error of a store that cannot report [`LastWrites`].
pub const NO_LAST_WRITES: StoreError =
    StoreError::NotSupported("this store keeps no trace of deleted keys");

/// The result of [`Store::read_last_writes`](crate::Store::read_last_writes).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastWrites {
    /// For each key, the revision of its last put or delete, unless the store has forgotten that.
    pub revisions: Vec<Option<Revision>>,
    /// For how long the store remembers every write, by its own clock.
    pub remembered_for: Duration,
}
