//! Reads one key with its own statement. `read_batches.rs` uses this for the keys that its combined
//! statement cannot serve.
//!
//! A writer that read the time earlier may still be updating a *just expired* row as a live entry.
//! Such a row is therefore read again with a share lock, which waits for that writer (see
//! `expiry_confirmation.rs`).
//!
//! `retried!(self, pooled => ...)` runs a statement on a pooled connection, and repeats it once
//! after a broken connection or a serialization failure.

use kvstore_storage::{StoreError, ValueReservation};
use kvstore_types::{Entry, Key, Projection};
use tokio_postgres::Row;

use crate::database::{
    errors::query::is_database_read_only,
    expiry::visibility::{RowVisibility, visibility_of},
    pool::retried,
    rows::{self, ENTRY_CLOCK, ENTRY_VALUE, StoredRow},
    shared::PostgresState,
};

impl PostgresState {
    pub(crate) async fn read(
        &self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let name = key.as_str();
        let row = match projection {
            Projection::Full => {
                retried!(self, pooled => pooled.query_opt(&pooled.statements.read, &[&name]))
            }
            Projection::Header => {
                retried!(self, pooled => pooled.query_opt(&pooled.statements.read_header, &[&name]))
            }
        }?;
        let Some(row) = row else { return Ok(None) };

        let stored = rows::stored(&row)?;
        match visibility_of(&stored, self.time.at(rows::column(&row, ENTRY_CLOCK)?)) {
            RowVisibility::Live => {
                let needs_value_for_type =
                    projection == Projection::Header && rows::needs_value(&row, &stored.header)?;
                if !needs_value_for_type {
                    return Ok(Some(entry(key, &stored, &row, projection)?));
                }

                // The media type is only certain once the value has been checked (`json_tag.rs`).
                let _reservation =
                    ValueReservation::reserve(&self.budget, key, stored.header.value_len)?;
                let full_entry = Box::pin(self.read(key, Projection::Full)).await?;
                Ok(full_entry.map(|entry| Entry { value: None, ..entry }))
            }
            RowVisibility::Missing => Ok(None),
            RowVisibility::JustExpired => {
                match self.read_with_share_lock(key, &stored, projection).await {
                    // The database is read-only, so no new write can change the row. However, a
                    // write that was in flight when the database became read-only may still become
                    // visible later.
                    Err(error) if is_database_read_only(&error) => Ok(None),
                    read => read,
                }
            }
        }
    }

    /// Reads a key after waiting for any writer that has locked it. If the entry is still expired
    /// then, it is permanently missing.
    async fn read_with_share_lock(
        &self,
        key: &Key,
        expired: &StoredRow,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        self.save_expiry(expired.header.expires_at.unwrap_or_default()).await?;

        let row = self.retry_lock_timeouts(|| self.query_with_share_lock(key)).await?;
        let Some(row) = row else { return Ok(None) };

        let stored = rows::stored(&row)?;
        match visibility_of(&stored, self.time.at(rows::column(&row, ENTRY_CLOCK)?)) {
            RowVisibility::Live => Ok(Some(entry(key, &stored, &row, projection)?)),
            RowVisibility::Missing | RowVisibility::JustExpired => Ok(None),
        }
    }

    async fn query_with_share_lock(&self, key: &Key) -> Result<Option<Row>, StoreError> {
        let name = key.as_str();
        retried!(self, pooled => pooled.without_commit(
            pooled.query_opt(&pooled.statements.read_shared, &[&name]),
        ))
    }
}

fn entry(
    key: &Key,
    stored: &StoredRow,
    row: &Row,
    projection: Projection,
) -> Result<Entry, StoreError> {
    let value = match projection {
        Projection::Full => Some(rows::value(row, ENTRY_VALUE, &stored.header)?),
        Projection::Header => None,
    };
    rows::entry(row, key.clone(), stored.header, value)
}
