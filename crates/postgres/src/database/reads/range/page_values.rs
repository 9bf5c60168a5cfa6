//! Reads the values of a page whose headers have already been read, for `page_builder.rs`.
//!
//! Headers and values normally come from one snapshot. The shards of a distributed table have no
//! common snapshot, so an entry can change in between and must then be read again.

use std::{collections::HashMap, time::Instant};

use kvstore_storage::{StoreError, long_work};
use kvstore_types::{Entry, Key, Projection};
use tokio_postgres::Row;

use crate::database::{
    errors::query::QueryError,
    pool::{connection::with_response_timeout, pooled_connection::PooledConnection},
    reads::single_key::KeyReader,
    rows,
};

/// Reads the values and commits the transaction.
pub(super) async fn read_values_and_commit(
    mut pooled: PooledConnection,
    entries: &mut [Entry],
    projection: Projection,
) -> Result<(), QueryError> {
    let needs_values = projection == Projection::Full && !entries.is_empty();
    let names: Vec<_> = entries.iter().map(|entry| entry.key.as_str()).collect();
    let revisions: Vec<_> =
        entries.iter().map(|entry| rows::bigint(entry.header.revision.0)).collect();

    let result = with_response_timeout(async {
        let values = async {
            if !needs_values {
                return Ok(Vec::new());
            }
            query_values(&pooled, &names, &revisions).await
        };
        let commit = pooled.client.batch_execute("COMMIT");
        let (values, committed) = tokio::join!(biased; values, commit);
        committed?;
        values
    })
    .await;
    let rows = pooled.check_result(result)?;
    pooled.mark_finished();
    if !needs_values {
        return Ok(());
    }

    let is_distributed = pooled.is_distributed;
    drop(pooled);

    let is_long = rows.len() >= long_work::ITEMS_MIN;
    long_work::run(|| is_long, async { add_values(entries, &rows, is_distributed) }).await
}

/// Reads the values of the entries that have none, and leaves the transaction open.
pub(super) async fn read_missing_values(
    pooled: &mut PooledConnection,
    entries: &mut [Entry],
) -> Result<(), QueryError> {
    let missing = entries.iter().filter(|entry| entry.value.is_none());
    let names: Vec<_> = missing.map(|entry| entry.key.as_str()).collect();
    let result =
        with_response_timeout(pooled.query(&pooled.statements.page_values, &[&names])).await;
    let rows = pooled.check_result(result)?;

    let missing = entries.iter_mut().filter(|entry| entry.value.is_none());
    let is_distributed = false;
    let is_long = rows.len() >= long_work::ITEMS_MIN;
    long_work::run(|| is_long, async { add_values(missing, &rows, is_distributed) }).await
}

async fn query_values(
    pooled: &PooledConnection,
    keys: &[&str],
    revisions: &[i64],
) -> Result<Vec<Row>, tokio_postgres::Error> {
    if pooled.is_distributed {
        pooled.query(&pooled.statements.page_values_in_shards, &[&keys, &revisions]).await
    } else {
        pooled.query(&pooled.statements.page_values, &[&keys]).await
    }
}

fn add_values<'a>(
    entries: impl IntoIterator<Item = &'a mut Entry>,
    rows: &[Row],
    is_distributed: bool,
) -> Result<(), QueryError> {
    let mut values = HashMap::with_capacity(rows.len());
    for row in rows {
        values.insert(rows::column::<&str>(row, rows::KEY)?, row);
    }

    for entry in entries {
        match values.get(entry.key.as_str()) {
            Some(row) => rows::add_value(entry, row)?,
            // The entry changed after its header was read, so `reread_changed` rereads it.
            None if is_distributed => {}
            None => {
                return Err(StoreError::Corrupt(format!("key {} has no value", entry.key)).into());
            }
        }
    }
    Ok(())
}

/// The entries of a page after `reread_changed`.
pub(super) struct RereadPage {
    pub(super) entries: Vec<Entry>,
    /// If the page ran out of memory or time, the key after which it now ends.
    pub(super) cut_after: Option<Key>,
}

/// Reads the entries again that have no value because they changed after their headers were read.
pub(super) async fn reread_changed(
    key_reader: &KeyReader,
    listed_entries: Vec<Entry>,
    value_bytes_max: u64,
    deadline: Instant,
) -> Result<RereadPage, StoreError> {
    let mut entries = Vec::with_capacity(listed_entries.len());
    let mut value_bytes = 0;
    let mut previous_key = None;

    for listed in listed_entries {
        // The first entry is exempt from both limits, so that pagination makes progress.
        let may_end_here = previous_key.is_some();
        let has_changed = listed.value.is_none();
        if may_end_here && has_changed && Instant::now() >= deadline {
            return Ok(RereadPage { entries, cut_after: previous_key });
        }

        let key = listed.key.clone();
        let current = if has_changed {
            key_reader.read_individually(&key, Projection::Full).await?
        } else {
            Some(listed)
        };

        value_bytes += current.as_ref().map_or(0, |entry| entry.header.value_len);
        if may_end_here && value_bytes > value_bytes_max {
            return Ok(RereadPage { entries, cut_after: previous_key });
        }

        entries.extend(current);
        previous_key = Some(key);
    }

    Ok(RereadPage { entries, cut_after: None })
}
