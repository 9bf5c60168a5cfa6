//! Restores entries with all their metadata.

use std::sync::Arc;

use kvstore_types::{KeyRange, RestoreBatch, RestoreOutcome};

use crate::{Permission, ServiceError, Session};

impl Session<'_> {
    /// Atomically restores entries with their original metadata into a store that has received no
    /// other writes. See [`evaluate_restore`](kvstore_types::evaluate_restore).
    ///
    /// # Errors
    /// Fails if a value exceeds the limit or the store fails.
    pub async fn restore(&self, batch: RestoreBatch) -> Result<RestoreOutcome, ServiceError> {
        // A restore advances the clock and revision of the whole store, so it needs write
        // permission for all keys.
        self.caller.check_range(Permission::Write, &KeyRange::all())?;
        for (index, item) in batch.items().iter().enumerate() {
            self.caller.check_key(Permission::Write, &item.key)?;
            self.check_value(&item.value, Some(index))?;
        }
        tracing::info!(by = self.caller.name(), entries = batch.items().len(), "restoring entries");
        Ok(self.store.restore(Arc::new(batch)).await?)
    }
}
