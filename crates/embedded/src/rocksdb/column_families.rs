//! The RocksDB column families, one for each [`Table`].

use kvstore_storage::EngineError;
use rocksdb::{ColumnFamily, DB, FlushOptions};

use super::errors::write_error;
use crate::tables::Table;

pub(super) const ENTRIES: &str = "default";
pub(super) const VALUES: &str = "values";
pub(super) const EXPIRY: &str = "expiry";
pub(super) const IDEMPOTENCY: &str = "requests";
pub(super) const META: &str = "meta";
pub(super) const COLUMN_FAMILIES: [&str; 5] = [ENTRIES, VALUES, EXPIRY, IDEMPOTENCY, META];

/// The property that holds the total size of all blob files.
pub(super) const BLOB_BYTES: &str = "rocksdb.total-blob-file-size";
/// The property that holds the size of the data that has not been flushed.
pub(super) const MEMTABLE_BYTES: &str = "rocksdb.cur-size-all-mem-tables";

/// Selects the element for `table` from an array that is ordered like [`COLUMN_FAMILIES`].
pub(super) const fn select_for_table<T: Copy>(
    table: Table,
    [entries, values, expiry, requests, meta]: [T; 5],
) -> T {
    match table {
        Table::Entries => entries,
        Table::Values => values,
        Table::Expiry => expiry,
        Table::Idempotency => requests,
        Table::Meta => meta,
    }
}

pub(super) fn column_family<'a>(
    db: &'a DB,
    name: &'static str,
) -> Result<&'a ColumnFamily, EngineError> {
    db.cf_handle(name)
        .ok_or_else(|| EngineError::Corrupt(format!("the column family {name} is missing")))
}

pub(super) fn column_families(db: &DB) -> Result<[&ColumnFamily; 5], EngineError> {
    let [entries, values, expiry, requests, meta] =
        COLUMN_FAMILIES.map(|name| column_family(db, name));
    Ok([entries?, values?, expiry?, requests?, meta?])
}

/// Flushes all column families atomically, because a partially flushed write could not be repaired.
pub(super) fn flush(db: &DB, wait: bool) -> Result<(), EngineError> {
    let mut options = FlushOptions::default();
    options.set_wait(wait);
    db.flush_cfs_opt(&column_families(db)?.each_ref(), &options).map_err(write_error)
}

/// Like [`flush`], and returns once the flush has finished.
pub(super) fn flush_and_wait(db: &DB) -> Result<(), EngineError> {
    flush(db, true)
}

/// Returns a numeric property of a column family, or 0 if it is unavailable.
pub(super) fn property(db: &DB, column_family: &str, name: &str) -> u64 {
    db.cf_handle(column_family)
        .and_then(|column_family| db.property_int_value_cf(column_family, name).ok()?)
        .unwrap_or_default()
}

pub(super) fn property_sum(db: &DB, name: &str) -> u64 {
    COLUMN_FAMILIES.iter().map(|column_family| property(db, column_family, name)).sum()
}

/// Changes an option of a column family until the database is closed.
pub(super) fn set_option(db: &DB, family: &str, name: &str, value: impl ToString) {
    if let Some(family) = db.cf_handle(family)
        && let Err(error) = db.set_options_cf(family, &[(name, &value.to_string())])
    {
        // On a full disk, RocksDB applies the option but cannot update its `OPTIONS` file.
        tracing::debug!(%error, name, "could not save a storage engine option");
    }
}
