//! The steps with which `storage.rs` opens a RocksDB database, including one that has a corrupt
//! file or an old data format.

use std::path::Path;

use kvstore_storage::OpenError;
use rocksdb::{DB, Error, ErrorKind};

use super::{
    column_families::{BLOB_BYTES, ENTRIES, VALUES, property},
    corruption::{
        CorruptionState,
        damage::KnownDamage,
        data_file_in_error,
        missing_files::{check_blob_files, contains_data_files},
    },
    errors::{is_corruption, open_error},
    format_1,
    options::{SharedResources, sst_files::SstFileOptions},
};
use crate::{
    config::EmbeddedConfig,
    data_dir::{data_directory::DataDirectory, format::DirectoryOwner, open_errors::file_error},
};

pub(super) fn has_data_files(path: &Path) -> Result<bool, OpenError> {
    contains_data_files(path).map_err(|error| file_error(path.display(), &error))
}

/// Creates the caches and options for the first database that an engine opens.
pub(super) fn create_resources(
    directory: &DataDirectory,
    config: &EmbeddedConfig,
    damage: &KnownDamage,
) -> Result<SharedResources, OpenError> {
    let mut files = SstFileOptions::detect(directory.root(), config.memory);
    // RocksDB would reject all writes once a compaction had read a corrupt SST file.
    if damage.has_corrupt_table() {
        files.starts_paused = true;
    }
    SharedResources::new(config.memory, files).map_err(open_error)
}

/// Opens a database, and migrates it if it has data format 1, which uses RocksDB's own log.
pub(super) fn open_and_migrate(
    path: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    corruption: &CorruptionState,
) -> Result<DB, OpenError> {
    // Format 1 predates cluster nodes and archive restores.
    if directory.owner() == DirectoryOwner::Cluster || directory.is_restoring() {
        return open_db(path, resources, corruption);
    }

    format_1::prepare(path, directory, resources)?;
    let db = open_db(path, resources, corruption)?;
    format_1::convert(&db, path, directory, resources, corruption)?;
    Ok(db)
}

/// Opens a database. If an SST file is corrupt, reopens the database leniently so that the other
/// files remain readable.
fn open_db(
    path: &Path,
    resources: &SharedResources,
    corruption: &CorruptionState,
) -> Result<DB, OpenError> {
    let mut opened = resources.open(&resources.options, path);
    if let Err(error) = &opened
        && is_corrupt_data_file(error, path)
    {
        corruption.record(error);
        opened = resources.open(&resources.lenient(), path);
    }

    let db = opened.map_err(open_error)?;
    check_blob_files(path, || property(&db, VALUES, BLOB_BYTES))?;

    if let Some(entries) = db.cf_handle(ENTRIES) {
        // Tombstones in the memtable slow down scans until they are flushed and compacted away.
        let early_flush = ("memtable_op_scan_flush_trigger", "10000");
        // A large store often loads index partitions, and should not have to decompress them.
        let plain_indexes = ("block_based_table_factory", "{enable_index_compression=false}");
        db.set_options_cf(entries, &[early_flush, plain_indexes]).map_err(open_error)?;
    }
    Ok(db)
}

/// Returns whether an error reports a corrupt or unreadable SST or blob file of this database.
fn is_corrupt_data_file(error: &Error, database: &Path) -> bool {
    if !is_corruption(error) {
        return false;
    }
    let Some(file) = data_file_in_error(error.as_ref()) else { return false };

    // An I/O error can also mean that the file is missing. Only an existing file is unreadable.
    error.kind() == ErrorKind::Corruption || database.join(file).exists()
}
