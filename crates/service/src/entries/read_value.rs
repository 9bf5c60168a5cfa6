//! Reads one key.

use kvstore_structures::{Permission, ServiceError};
use kvstore_types::{Consistency, Entry, Key, Projection, Revision};

use crate::{Session, collections::is_hash_head};

/// The result of reading one key.
#[derive(Debug)]
pub struct ReadValueResult {
    /// The entry, if the key exists. Its value carries its own memory reservation.
    pub entry: Option<Entry>,
    /// For a stale read, the revision up to which all changes are included. Not every store can
    /// report it.
    pub applied: Option<Revision>,
    /// Whether expired fields of a hash were left out, so that the result must not be cached.
    pub omits_fields: bool,
}

impl Session<'_> {
    /// Reads a key.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_value(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<ReadValueResult, ServiceError> {
        self.caller.check_key(Permission::Read, key)?;

        let applied = self.stale_read_revision(consistency);
        let mut omits_fields = false;
        let entry = match self.store.read(key, projection, consistency).await? {
            // The fields of a large hash are stored separately, and are assembled into a JSON
            // object.
            Some(head) if is_hash_head(&head) => {
                let visible = Box::pin(self.document_of(head, projection, consistency)).await?;
                omits_fields = visible.as_ref().is_some_and(|visible| visible.omits_fields);
                visible.map(|visible| visible.entry)
            }
            entry => entry,
        };
        Ok(ReadValueResult { entry, applied, omits_fields })
    }
}
