//! Read many keys at once.

use kvstore_storage::{Reservation, Reserved};
use kvstore_types::{Consistency, Entry, Key, Revision, limits::READ_KEYS_MAX};

use crate::{Permission, ServiceError, Session};

/// Entries in the order of the keys.
#[derive(Debug)]
pub struct ReadManyResult {
    /// An entry or its absence for each key.
    pub entries: Vec<Option<Entry>>,
    /// For a stale read: all changes up to this revision are in the answer. Some stores can't tell.
    pub applied: Option<Revision>,
    /// The answer's share of the budget; to be kept until it is sent.
    pub reservation: Reservation,
}

impl Session<'_> {
    /// Reads up to [`READ_KEYS_MAX`] keys from one snapshot.
    ///
    /// # Errors
    /// Too many keys, no memory left for the answer, or the store failed.
    pub async fn read_many(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<ReadManyResult, ServiceError> {
        if keys.len() > READ_KEYS_MAX {
            return Err(ServiceError::TooManyKeys { keys: keys.len() });
        }
        keys.iter().try_for_each(|key| self.caller.check_key(Permission::Read, key))?;
        let applied = self.applied(consistency);
        let Reserved { value: entries, reservation } =
            self.store.read_many(keys, consistency).await?;
        Ok(ReadManyResult { entries, applied, reservation })
    }
}
