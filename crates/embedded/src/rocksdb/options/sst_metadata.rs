//! Measures the indexes and filters of all SST files, for which the block cache must keep space.

use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::DB;

use crate::rocksdb::column_families::{COLUMN_FAMILIES, property_sum};

#[derive(Default)]
pub(super) struct SstMetadataSize {
    bytes: AtomicU64,
    /// The size of the SST files when `bytes` was measured.
    measured_file_bytes: AtomicU64,
}

impl SstMetadataSize {
    /// Returns the size of all indexes and filters, as last measured.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Measures again if the SST files have grown or shrunk noticeably. Measuring visits every file
    /// while it holds RocksDB's lock.
    pub(crate) fn refresh(&self, db: &DB) {
        let file_bytes = property_sum(db, "rocksdb.live-sst-files-size");
        let measured = self.measured_file_bytes.load(Ordering::Relaxed);
        if file_bytes.abs_diff(measured) <= measured / 16 {
            return;
        }

        let bytes = COLUMN_FAMILIES.iter().filter_map(|name| metadata_bytes(db, name)).sum();
        self.bytes.store(bytes, Ordering::Relaxed);
        self.measured_file_bytes.store(file_bytes, Ordering::Relaxed);
    }
}

/// Returns the size of a column family's indexes and filters, or `None` if a file is unreadable.
fn metadata_bytes(db: &DB, column_family: &str) -> Option<u64> {
    let family = db.cf_handle(column_family)?;
    let properties = db.property_value_cf(family, "rocksdb.aggregated-table-properties").ok()??;

    let index_bytes = table_property(&properties, "index block size")?;
    let filter_bytes = table_property(&properties, "filter block size")?;
    Some(index_bytes + filter_bytes)
}

/// Finds a number in a list of the form `name=1; other name=2`.
fn table_property(properties: &str, name: &str) -> Option<u64> {
    let property = properties.split("; ").find(|property| property.starts_with(name))?;
    let (_, value) = property.rsplit_once('=')?;
    value.parse().ok()
}
