//! Reads the values that a commit group patches. The headers are read first, so a row may change
//! before its value is read. That counts as a conflict.

use std::collections::HashMap;

use kvstore_storage::{EngineError, ValueReservation, reserve_for_patch};
use kvstore_types::{Entry, Key, Value, WriteBatch};

use super::{
    connection::with_response_timeout,
    error::{AttemptFailure, conflict},
    pool::PooledConnection,
    rows::{self, StoredRow, bigint},
    shared::PostgresState,
};

impl PostgresState {
    /// Reserves memory for the patched values and reads them. Reports a conflict if a row no longer
    /// has the revision that it has in `stored`.
    pub(super) async fn patched_values(
        &self,
        pooled: &mut PooledConnection,
        batches: &[&WriteBatch],
        stored: &HashMap<Key, StoredRow>,
    ) -> Result<HashMap<Key, Value>, AttemptFailure> {
        let out_of_memory = |error: EngineError| AttemptFailure::BatchSpecific(error.into());
        let mut entries = HashMap::new();
        for (key, _) in batches.iter().flat_map(|batch| batch.patches()) {
            if let Some(header) = stored.get(key).and_then(StoredRow::entry)
                && !entries.contains_key(key)
            {
                let reservation = ValueReservation::reserve(&self.budget, key, header.value_len)
                    .map_err(out_of_memory)?;
                entries.insert(
                    key,
                    (
                        Entry { key: key.clone(), header, media_type: None, value: None },
                        reservation,
                    ),
                );
            }
        }
        if entries.is_empty() {
            return Ok(HashMap::new());
        }
        let names: Vec<_> = entries.keys().map(|key| key.as_str()).collect();
        let revisions: Vec<_> =
            entries.values().map(|(entry, _)| bigint(entry.header.revision.0)).collect();
        let result = with_response_timeout(pooled.query(
            pooled.statements.values_at_revisions(pooled.is_distributed),
            &[&names, &revisions],
        ))
        .await;
        let rows = pooled.check_result(result)?;
        let mut values = HashMap::with_capacity(rows.len());
        for row in &rows {
            // An expired entry may have been reclaimed since its header was read. That removes its
            // value but keeps its revision.
            if rows::column::<Option<&[u8]>>(row, 1).map_err(AttemptFailure::Final)?.is_none() {
                continue;
            }
            let Some((mut entry, reservation)) =
                entries.remove(&rows::key(row).map_err(AttemptFailure::Final)?)
            else {
                continue;
            };
            rows::add_value(&mut entry, row).map_err(AttemptFailure::Final)?;
            let bytes = reservation.attach(entry.value.unwrap_or_default());
            values.insert(entry.key, Value::from_stored(bytes, entry.media_type));
        }
        if !entries.is_empty() {
            // One of the entries has changed since its header was read.
            return Err(conflict());
        }
        for (key, patch) in batches.iter().flat_map(|batch| batch.patches()) {
            if let Some(value) = values.remove(key) {
                values.insert(
                    key.clone(),
                    reserve_for_patch(&self.budget, patch, value).map_err(out_of_memory)?,
                );
            }
        }
        Ok(values)
    }
}
