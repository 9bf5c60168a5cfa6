//! Runs the manual compactions that reclaim disk space, and checks before each one that it is safe
//! and fits on the disk. `sweep.rs` and `relocation.rs` decide which key ranges to compact.
//!
//! *Room* is the free disk space that is left for copying blobs after the next compaction's SST
//! files and a safety margin.

use std::{
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use kvstore_storage::CompactionError;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Error};

use crate::{
    data_dir::format::DirectoryOwner,
    disk::reserve,
    rocksdb::{
        column_families::{ENTRIES, MEMTABLE_BYTES, flush_and_wait, property, property_sum},
        corruption::{CorruptionState, damage::KnownDamage},
        errors::is_corruption,
        file_set::FileSet,
        working_space::WorkingSpace,
    },
    util::stop_signal::StopSignal,
};

pub(crate) struct Compactor {
    pub(crate) db: Arc<DB>,
    pub(crate) space: WorkingSpace,
    /// Corrupt data that compactions must avoid, but that does not stop writes.
    pub(crate) damage: KnownDamage,
    /// Corrupt data that has made the store read-only.
    pub(crate) corruption: Arc<CorruptionState>,
    /// Whether this is a standalone node or a cluster node.
    pub(crate) owner: DirectoryOwner,
    /// The data directory.
    pub(crate) root: PathBuf,
    pub(crate) checkpoints: PathBuf,
    /// How many entries may have been overwritten or deleted since their last sweep began.
    pub(crate) replaced_entries: AtomicU64,
    /// Whether cache writes wait, or soon will, until garbage is reclaimed.
    pub(crate) cache_needs_room: AtomicBool,
    /// The number of rounds that have found nothing to reclaim.
    pub(crate) clean_rounds: AtomicU64,
    pub(crate) stop: StopSignal,
}

/// Whether a manual compaction includes the files that are already in the last level.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LastLevel {
    Skip,
    Rewrite,
}

impl Compactor {
    /// Checks that the next step may run, and returns the space that it may use for blobs.
    pub(super) fn require_room(&self, files: &FileSet) -> Result<u64, CompactionError> {
        self.check_may_run(files)?;
        if let Some(room) = self.measure_room(files) {
            return Ok(room);
        }

        // RocksDB deletes the input of the previous step in the background, so wait and try again.
        let is_running = self.stop.wait(Duration::from_secs(1));
        if !is_running {
            return Err(CompactionError::NoRoom);
        }
        self.measure_room(files).ok_or(CompactionError::NoRoom)
    }

    pub(super) fn check_may_run(&self, files: &FileSet) -> Result<(), CompactionError> {
        if self.damage.affects(files) {
            self.damage.check()?;
        }
        if self.stop.is_stopped() {
            return Err(CompactionError::Interrupted);
        }

        // A checkpoint links to the current files, so rewriting them would only use more space.
        if fs::read_dir(&self.checkpoints).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(CompactionError::CheckpointInUse);
        }
        Ok(())
    }

    fn measure_room(&self, files: &FileSet) -> Option<u64> {
        let unflushed = property_sum(&self.db, MEMTABLE_BYTES);
        self.space.room_for_blobs(files, self.space.free_bytes().saturating_sub(unflushed))
    }

    /// Moves a key range to the last level. The range includes both bounds.
    pub(super) fn compact(
        &self,
        family: &str,
        first: &[u8],
        last: &[u8],
        last_level: LastLevel,
    ) -> Result<(), CompactionError> {
        // The binding discards the error of a compaction, so it shows only in this counter.
        let errors_before = self.background_error_count();

        let mut options = CompactOptions::default();
        if last_level == LastLevel::Rewrite {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        if let Some(family) = self.db.cf_handle(family) {
            self.db.compact_range_cf_opt(family, Some(first), Some(last), &options);
        }

        if self.stop.is_stopped() {
            return Err(CompactionError::Interrupted);
        }
        if self.background_error_count() == errors_before {
            return Ok(());
        }

        // The compaction has failed. A flush reports the same error, unless the compaction only ran
        // out of space. In that case RocksDB demands twice the usual room for compactions until it
        // is reopened, which is why the message suggests a restart.
        self.flush()?;
        Err(CompactionError::Failed(
            "the disk ran out of space or inodes; free some, and restart the server if compactions \
             keep failing"
                .into(),
        ))
    }

    fn background_error_count(&self) -> u64 {
        property(&self.db, ENTRIES, "rocksdb.background-errors")
    }

    pub(crate) fn flush(&self) -> Result<(), CompactionError> {
        flush_and_wait(&self.db).map_err(|error| CompactionError::Failed(error.to_string()))
    }

    /// Releases the [`reserve`] if less than `free_bytes` is free. Compactions get that space,
    /// because only they can free more.
    pub(super) fn release_reserve_below(&self, free_bytes: u64) {
        if self.space.free_bytes() < free_bytes {
            // If this fails, the compaction reports a lack of space.
            let _ = reserve::release(&self.root);
        }
    }

    /// Records an error of any read, if it shows corruption. A single node keeps accepting writes,
    /// whereas a cluster member leaves them to the healthy nodes. For `value_key`, see
    /// [`KnownDamage::record`].
    pub(crate) fn record_damage(&self, error: &Error, value_key: Option<&[u8]>) {
        if !is_corruption(error) {
            return;
        }
        if self.owner == DirectoryOwner::Cluster {
            return self.corruption.record(error);
        }

        let had_corrupt_table = self.damage.has_corrupt_table();
        self.damage.record(&self.db, error, value_key);
        if self.damage.has_corrupt_table() != had_corrupt_table {
            // Pause the compactions that would read the corrupt file now, because a flush could
            // start one before the next regular update.
            self.space.update(&self.db, &self.damage);
        }
    }
}
