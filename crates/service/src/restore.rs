//! Restore entries with all their metadata.

use std::sync::Arc;

use kvstore_types::{KeyRange, RestoreBatch, RestoreOutcome};

use crate::{Permission, ServiceError, Session};

impl Session<'_> {
    /// Restores entries as they were, all or none, into a store that has seen nothing else; see
    /// [`evaluate_restore`](kvstore_types::evaluate_restore).
    ///
    /// # Errors
    /// A value is over the limit, or the store failed.
    pub async fn restore(&self, batch: RestoreBatch) -> Result<RestoreOutcome, ServiceError> {
        // It moves the time and the revision of the whole store.
        self.caller.check_range(Permission::Write, &KeyRange::all())?;
        for (index, item) in batch.items().iter().enumerate() {
            self.caller.check_key(Permission::Write, &item.key)?;
            self.check_value(item.value.len(), Some(index))?;
        }
        tracing::info!(
            by = self.caller.name(),
            entries = batch.items().len(),
            "entries are to be restored"
        );
        Ok(self.store.restore(Arc::new(batch)).await?)
    }
}
