//! A *sweep* frees the space of deleted rows in one column family. `reclaim.rs` starts the sweeps.
//!
//! A deletion only writes a *tombstone*. A sweep compacts the tombstones into RocksDB's last level,
//! which drops the deleted rows from the SST files (*tables*). It also drops the *blob files*,
//! which hold large values, that have no live value left.

use std::sync::atomic::Ordering;

use kvstore_storage::CompactionError;
use rocksdb::LiveFile;

use super::{
    column_families::{VALUES, property},
    compactor::{Compactor, LastLevel},
    file_set::{FileSet, total_bytes},
    reclaim_urgency::Urgency,
};
use crate::limits::COMPACTION_MARGIN_BYTES;

impl Compactor {
    /// Returns whether a sweep would free enough space for the data that it must copy.
    pub(super) fn is_sweep_due(&self, files: &FileSet, urgency: Urgency) -> bool {
        let unflushed = property(&self.db, files.family, "rocksdb.num-deletes-active-mem-table")
            + property(&self.db, files.family, "rocksdb.num-deletes-imm-mem-tables");
        let tombstones = files.tombstones() + unflushed;

        let table_bytes = files.table_bytes();
        let freed_in_tables = files.deleted_share(table_bytes, tombstones);
        let freed_in_blobs =
            self.deleted_blob_bytes.load(Ordering::Relaxed).min(files.live_blob_bytes());
        let copied = table_bytes - freed_in_tables;
        tombstones > 0 && urgency.justifies(freed_in_tables + freed_in_blobs, copied)
    }

    /// Compacts a column family in key order, a few files of the last level at a time. Calls
    /// `advance` with the size of the files that each step has covered.
    pub(super) fn sweep(
        &self,
        family: &str,
        advance: &mut dyn FnMut(u64),
    ) -> Result<(), CompactionError> {
        let swept_blob_bytes =
            if family == VALUES { self.deleted_blob_bytes.load(Ordering::Relaxed) } else { 0 };
        self.check_may_run(&FileSet::read(&self.db, family))?;

        // If this flush failed, RocksDB would reject deletes until it has recovered.
        self.release_reserve_below(COMPACTION_MARGIN_BYTES);
        self.flush()?;

        self.compact_in_steps(family, advance)?;

        self.deleted_blob_bytes.fetch_sub(swept_blob_bytes, Ordering::Relaxed);
        // A compaction does not start after an earlier failure, which only a flush reveals.
        self.flush()
    }

    fn compact_in_steps(
        &self,
        family: &str,
        advance: &mut dyn FnMut(u64),
    ) -> Result<(), CompactionError> {
        let planned = FileSet::read(&self.db, family);
        let sizes = self.space.sizes;
        let files_per_step = (sizes.compaction_bytes / sizes.file_bytes) as usize;

        // A step without files has no end key, so it covers the keys after the last file.
        let final_step: &[LiveFile] = &[];
        let mut from = None;
        for step in planned.last_level().chunks(files_per_step).chain([final_step]) {
            self.require_room(&FileSet::read(&self.db, family))?;
            let until = step.last().and_then(|file| file.end_key.as_deref());

            let has_tombstones = step.iter().any(|file| file.num_deletions > 0);
            let last_level = if has_tombstones { LastLevel::Rewrite } else { LastLevel::Skip };
            self.compact(family, from, until, last_level)?;

            advance(total_bytes(step));
            from = until;
        }
        Ok(())
    }
}

/// The `advance` callback for a sweep whose progress is not reported.
pub(super) const fn ignore_progress(_bytes: u64) {}
