//! Estimates how much space deleted values still occupy in *blob files*, which hold large values.
//! RocksDB does not report this before a compaction, and `sweep.rs` needs it to decide whether one
//! is worthwhile.

use kvstore_types::Key;
use rocksdb::DB;

use super::{
    column_families::{BLOB_BYTES, VALUES, property},
    column_family_options::BLOB_BYTES_MIN,
    file_set::FileSet,
};
use crate::{
    limits::DELETED_VALUE_SAMPLES_MAX, tables::entry_record::EntryRecord,
    write_back::write_set::WriteSet,
};

/// Estimates the blob space that deletions before this startup will free. The sizes of those values
/// are unknown, so this assumes that each tombstone frees one blob file of average size. The
/// estimate cannot exceed all blob files together.
pub(super) fn blob_bytes_deleted_before_startup(db: &DB) -> u64 {
    let values = FileSet::read(db, VALUES);
    let blob_files = values.blobs.len().max(1) as u64;
    let average_file_bytes = values.live_blob_bytes() / blob_files;
    average_file_bytes * values.tombstones().min(blob_files)
}

/// Estimates the size of the blobs that `changes` is about to delete. The log does not record their
/// sizes, so this looks up a sample of the entries.
pub(super) fn blob_bytes_deleted_by(db: &DB, changes: &WriteSet) -> u64 {
    let count = changes.replaced_large_values().count();
    if count == 0 || property(db, VALUES, BLOB_BYTES) == 0 {
        return 0;
    }

    let values_per_sample = count.div_ceil(DELETED_VALUE_SAMPLES_MAX);
    let mut sampled_bytes = 0;
    for key in changes.replaced_large_values().step_by(values_per_sample) {
        if let Some(length) = stored_value_len(db, key)
            && length >= BLOB_BYTES_MIN
        {
            sampled_bytes += length;
        }
    }
    sampled_bytes * values_per_sample as u64
}

/// Returns the length of a key's value, or `None` if its entry is missing or unreadable.
fn stored_value_len(db: &DB, key: &Key) -> Option<u64> {
    let stored = db.get_pinned(key.as_bytes()).ok()??;
    Some(EntryRecord::decode(&stored).ok()?.header.value_len)
}
