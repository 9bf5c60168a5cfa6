//! Reads the keys of pipelined commands, without copying the values that are in the entry cache.

use kvstore_storage::ValueVisitor;
use kvstore_structures::{Permission, ServiceError};
use kvstore_types::{Consistency, Entry, Key, Projection, limits::READ_KEYS_MAX};

use crate::Session;

impl Session<'_> {
    /// Calls `visit` with each key's value in order, until it returns `false`. The read may also
    /// stop early, for example before a key that the caller may not read, but it always visits at
    /// least one key.
    ///
    /// # Errors
    /// Fails if the caller may not read the first key, or if the store fails.
    pub async fn read_each(
        &self,
        keys: &[&str],
        consistency: Consistency,
        visit: &mut ValueVisitor<'_>,
    ) -> Result<(), ServiceError> {
        let permitted = keys
            .iter()
            .take(READ_KEYS_MAX)
            .take_while(|key| !key.is_empty() && self.caller.may_read_str(key))
            .count();
        if permitted == 0 {
            // The first key is either forbidden or invalid. An invalid key is reported as missing.
            if let Some(key) = keys.first().and_then(|key| Key::new(key).ok()) {
                self.caller.check_key(Permission::Read, &key)?;
            }
            visit(None);
            return Ok(());
        }

        // A single key uses the store's ordinary read.
        let keys = keys.get(..permitted).unwrap_or_default();
        if let [key] = keys
            && let Ok(key) = Key::new(key)
        {
            let entry = self.store.start_read(&key, Projection::Full, consistency).await?;
            visit(entry.and_then(Entry::into_value).as_ref());
            return Ok(());
        }

        Ok(self.store.read_each(keys, consistency, visit).await?)
    }
}
