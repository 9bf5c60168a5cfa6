//! Restores entries with all their metadata.

use std::sync::Arc;

use foldhash::HashMap;
use kvstore_structures::{LongName, Permission, ServiceError, part_keys::name_record_key};
use kvstore_types::{Header, KeyRange, RestoreBatch, RestoreItem, RestoreOutcome, Ttl};

use crate::Session;

impl Session<'_> {
    /// Atomically restores entries with their original metadata into a store that has received no
    /// other writes. See [`evaluate_restore`](kvstore_types::evaluate_restore). The batch must have
    /// space for one more item for each name.
    ///
    /// # Errors
    /// Fails if a value exceeds the limit, an entry has expired only on a store clock that is
    /// ahead, or the store fails.
    pub async fn restore(
        &self,
        mut batch: RestoreBatch,
        names: &[LongName],
    ) -> Result<RestoreOutcome, ServiceError> {
        // A restore advances the clock and revision of the whole store, so it needs write
        // permission for all keys.
        self.caller.check_range(Permission::Write, &KeyRange::all())?;
        for (index, item) in batch.items().iter().enumerate() {
            self.caller.check_key(Permission::Write, &item.key)?;
            self.check_value(&item.value, Some(index))?;
            self.check_ttl(item.header.expires_at.map(Ttl::until), Some(index))?;
        }

        tracing::info!(by = self.caller.name(), entries = batch.items().len(), "restoring entries");
        let requested_count = batch.items().len();
        if !names.is_empty() {
            batch = self
                .with_name_records(&batch, names)
                .ok_or_else(ServiceError::unexpected_outcome)?;
        }

        let mut outcome = self.store.restore(Arc::new(batch)).await?;

        // The client must not see the outcomes of the name records.
        match &mut outcome {
            RestoreOutcome::Occupied(failed) => {
                failed.retain(|failed| failed.index < requested_count)
            }
            RestoreOutcome::Ahead(indexes) => indexes.retain(|index| *index < requested_count),
            _ => {}
        }
        Ok(outcome)
    }

    /// Adds a record with the original name of each shortened key.
    ///
    /// Each record expires shortly after its key. The garbage collector would otherwise write to
    /// the store when a key expires, and any other write ends a restore.
    fn with_name_records(&self, batch: &RestoreBatch, names: &[LongName]) -> Option<RestoreBatch> {
        let names: HashMap<_, _> = names.iter().map(|name| (&name.key, name)).collect();
        let mut items = batch.items().to_vec();
        for RestoreItem { key, header, .. } in batch.items() {
            let Some(name) = names.get(key) else { continue };
            let expires_at = header.expires_at.map(|at| at.plus_seconds(self.name_grace_seconds()));
            let header = Header { expires_at, ..*header };
            items.push(RestoreItem::new(name_record_key(key), header, name.record()).ok()?);
        }

        RestoreBatch::new(batch.expected(), items).ok()
    }
}
