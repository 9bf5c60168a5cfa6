//! Restores entries with all their metadata.

use std::sync::Arc;

use foldhash::HashMap;
use kvstore_structures::{
    LongName, Permission, ServiceError, messages, part_keys::name_record_key,
};
use kvstore_types::{Header, Key, KeyRange, RestoreBatch, RestoreItem, RestoreOutcome, Ttl, Value};

use crate::Session;

impl Session<'_> {
    /// Atomically restores entries with their original metadata into a store that has received no
    /// other writes. See [`evaluate_restore`](kvstore_types::evaluate_restore). The batch must have
    /// space for one more item for each name, and for each key that a write would publish.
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
        let mut hidden = self.name_records(&batch, names)?;
        hidden.extend(self.silence_notes(&batch)?);
        if !hidden.is_empty() {
            batch = RestoreBatch::new(batch.expected(), [batch.items(), &hidden].concat())
                .map_err(|_| ServiceError::unexpected_outcome())?;
        }

        let mut outcome = self.store.restore(Arc::new(batch)).await?;

        // The client must not see the outcomes of the hidden items.
        match &mut outcome {
            RestoreOutcome::Occupied(failed) => {
                failed.retain(|failed| failed.index < requested_count)
            }
            RestoreOutcome::Ahead(indexes) => indexes.retain(|index| *index < requested_count),
            _ => {}
        }
        Ok(outcome)
    }

    /// Returns a record with the original name of each shortened key.
    ///
    /// Each record expires shortly after its key. The garbage collector would otherwise write to
    /// the store when a key expires, and any other write ends a restore.
    fn name_records(
        &self,
        batch: &RestoreBatch,
        names: &[LongName],
    ) -> Result<Vec<RestoreItem>, ServiceError> {
        let names: HashMap<_, _> = names.iter().map(|name| (&name.key, name)).collect();
        let mut records = Vec::new();
        for RestoreItem { key, header, .. } in batch.items() {
            let Some(name) = names.get(key) else { continue };
            let expires_at = header.expires_at.map(|at| at.plus_seconds(self.name_grace_seconds()));
            let header = Header { expires_at, ..*header };
            records.push(hidden_item(name_record_key(key), header, name.record())?);
        }
        Ok(records)
    }

    /// Returns the notes that keep the entries under `pubsub:` from being published. A note only has to
    /// appear in the change feed, so it may have expired already.
    fn silence_notes(&self, batch: &RestoreBatch) -> Result<Vec<RestoreItem>, ServiceError> {
        let mut notes = Vec::new();
        for RestoreItem { key, header, .. } in batch.items() {
            let Some(note) = messages::silence_note_for(key) else { continue };
            let header = Header { expires_at: Some(header.updated_at.plus_seconds(1)), ..*header };
            notes.push(hidden_item(note, header, Value::default())?);
        }
        Ok(notes)
    }
}

fn hidden_item(key: Key, header: Header, value: Value) -> Result<RestoreItem, ServiceError> {
    RestoreItem::new(key, header, value).map_err(|_| ServiceError::unexpected_outcome())
}
