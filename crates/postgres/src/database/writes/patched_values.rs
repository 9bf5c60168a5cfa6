//! Reads the values that a commit group patches. The headers are read first, so a row may change
//! before its value is read. That counts as a conflict.

use std::collections::HashMap;

use kvstore_storage::{Budget, EngineError, StoreError, ValueReservation, reserve_for_patch};
use kvstore_types::{Header, Key, Value, WriteBatch};
use tokio_postgres::Row;

use crate::database::{
    errors::query::{AttemptFailure, conflict},
    pool::{connection::with_response_timeout, pooled_connection::PooledConnection},
    rows::{self, StoredRow, bigint},
};

/// A value for which memory is reserved, but which has not been read yet.
struct UnreadValue {
    header: Header,
    reservation: ValueReservation,
}

/// Reserves memory for the patched values and reads them. Reports a conflict if a row no longer
/// has the revision that it has in `stored`.
pub(super) async fn read_patched_values(
    pooled: &mut PooledConnection,
    budget: &Budget,
    batches: &[&WriteBatch],
    stored: &HashMap<Key, StoredRow>,
) -> Result<HashMap<Key, Value>, AttemptFailure> {
    let mut unread = reserve_values(budget, batches, stored).map_err(out_of_memory)?;
    if unread.is_empty() {
        return Ok(HashMap::new());
    }

    let keys: Vec<_> = unread.keys().map(|key| key.as_str()).collect();
    let revisions: Vec<_> = unread.values().map(|value| bigint(value.header.revision.0)).collect();
    let statement = pooled.statements.values_at_revisions(pooled.is_distributed);
    let result = with_response_timeout(pooled.query(statement, &[&keys, &revisions])).await;
    let rows = pooled.check_result(result)?;

    let mut values = decode_values(&rows, &mut unread).map_err(AttemptFailure::Final)?;
    if !unread.is_empty() {
        // One of the entries has changed since its header was read.
        return Err(conflict());
    }

    reserve_for_patches(budget, batches, &mut values).map_err(out_of_memory)?;
    Ok(values)
}

/// Reserves memory for the stored value of each key that is patched.
fn reserve_values<'a>(
    budget: &Budget,
    batches: &[&'a WriteBatch],
    stored: &HashMap<Key, StoredRow>,
) -> Result<HashMap<&'a Key, UnreadValue>, EngineError> {
    let mut unread = HashMap::new();
    for (key, _) in batches.iter().flat_map(|batch| batch.patches()) {
        if let Some(header) = stored.get(key).and_then(StoredRow::entry)
            && !unread.contains_key(key)
        {
            let reservation = ValueReservation::reserve(budget, key, header.value_len)?;
            unread.insert(key, UnreadValue { header, reservation });
        }
    }
    Ok(unread)
}

/// Reserves the memory that is needed to apply each patch to its value.
fn reserve_for_patches(
    budget: &Budget,
    batches: &[&WriteBatch],
    values: &mut HashMap<Key, Value>,
) -> Result<(), EngineError> {
    for (key, patch) in batches.iter().flat_map(|batch| batch.patches()) {
        if let Some(value) = values.remove(key) {
            let value = reserve_for_patch(budget, patch, value)?;
            values.insert(key.clone(), value);
        }
    }
    Ok(())
}

/// Decodes the values in `rows`, and removes their keys from `unread`.
fn decode_values(
    rows: &[Row],
    unread: &mut HashMap<&Key, UnreadValue>,
) -> Result<HashMap<Key, Value>, StoreError> {
    let mut values = HashMap::with_capacity(rows.len());
    for row in rows {
        // An expired entry may have been reclaimed since its header was read. That removes its
        // value but keeps its revision.
        if rows::column::<Option<&[u8]>>(row, rows::VALUE_AFTER_KEY)?.is_none() {
            continue;
        }

        let key = rows::key(row)?;
        let Some(UnreadValue { header, reservation }) = unread.remove(&key) else {
            return Err(StoreError::Corrupt(format!(
                "the database returned an unexpected row for key {key}"
            )));
        };

        let (bytes, media_type) = rows::value_and_type(row, &header)?;
        values.insert(key, Value::from_stored(reservation.attach(bytes), media_type));
    }
    Ok(values)
}

fn out_of_memory(error: EngineError) -> AttemptFailure {
    AttemptFailure::BatchSpecific(error.into())
}
