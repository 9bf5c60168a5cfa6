//! Read one key.

use kvstore_types::{Consistency, Entry, Key, Projection, Revision};

use crate::{Permission, ServiceError, Session};

/// An entry, or its absence.
#[derive(Debug)]
pub struct ReadValueResult {
    /// The entry, if the key is there. Its value holds its share of the budget.
    pub entry: Option<Entry>,
    /// For a stale read: all changes up to this revision are in the answer. Some stores can't tell.
    pub applied: Option<Revision>,
}

impl Session<'_> {
    /// Reads a key.
    ///
    /// # Errors
    /// No memory is left for the answer, or the store failed.
    pub async fn read_value(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<ReadValueResult, ServiceError> {
        self.caller.check_key(Permission::Read, key)?;
        let applied = self.applied(consistency);
        let entry = self.store.read(key, projection, consistency).await?;
        Ok(ReadValueResult { entry, applied })
    }
}
