//! Returns the space of deleted data to the file system.
//!
//! Rows are stored in SST files, which the code calls *tables*. Large values are stored in *blob
//! files*, and their rows only refer to them. A *tombstone* is the row that records a deletion.
//!
//! RocksDB compacts in response to new writes, and it counts tombstones instead of the bytes that
//! they delete. This module therefore starts two kinds of manual compaction:
//!
//! - A *sweep* moves a column family's tombstones to the last level. This drops the deleted rows,
//!   and the blob files that have no live value left.
//! - A *relocation* copies the live values out of the oldest blob files with RocksDB's blob garbage
//!   collection. That feature is off at all other times, because it copies values even if there is
//!   no garbage or too little free space.
//!
//! Both work in steps that fit on the disk, and only if they free enough relative to what they copy.
//!
//! For example, a busy store must free a third of what it copies. Its blob files have 60, 30 and
//! 60 MiB of live values, and 4, 34 and 4 MiB of garbage. Only the first two are relocated, because
//! together they free 38 MiB for 90 MiB of copying. *Room* is the free disk space that is left for
//! those copies after the next compaction's SST files and a safety margin.

use std::{
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{CompactionError, CompactionReporter};
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Error, LiveFile};

use super::{
    column_families::{ENTRIES, MEMTABLE_BYTES, VALUES, flush, property, property_sum, set_option},
    corruption::CorruptionState,
    damage::KnownDamage,
    errors::is_corruption,
    file_set::{BlobFile, FileSet, total_bytes},
    working_space::WorkingSpace,
};
use crate::{
    data_dir::identity::DirectoryOwner,
    disk::reserve,
    limits::{
        BLOB_FILE_OVERHEAD_BYTES, COMPACTION_MARGIN_BYTES, GARBAGE_BYTES_MIN, RELOCATION_BYTES_MAX,
        RELOCATION_BYTES_MIN, SMALL_BLOB_FILE_BYTES, URGENT_GARBAGE_BYTES,
    },
    util::stop_signal::StopSignal,
};

/// The situation that determines how much copying is acceptable for each byte that is freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    Busy,
    Idle,
    LowOnSpace,
    Requested,
}

impl Urgency {
    /// Returns whether freeing `freed` bytes is worth copying `copied` bytes.
    ///
    /// The gain must be a share of the copied bytes. Automatic work also needs a gain of at least
    /// `GARBAGE_BYTES_MIN`. If space is low or the work was requested, a gain of
    /// `URGENT_GARBAGE_BYTES` justifies any amount of copying.
    fn justifies(self, freed: u64, copied: u64) -> bool {
        let freed_min = match self {
            Self::Busy => (copied / 3).max(GARBAGE_BYTES_MIN),
            Self::Idle => (copied / 32).max(GARBAGE_BYTES_MIN),
            Self::LowOnSpace => (copied / 32).clamp(GARBAGE_BYTES_MIN, URGENT_GARBAGE_BYTES),
            Self::Requested => (copied / 100).min(URGENT_GARBAGE_BYTES),
        };
        freed >= freed_min
    }

    /// Returns the oldest blob files, up to the last one that is worth relocating. RocksDB cannot
    /// skip a file, so the garbage in a new file must also pay for copying all older files.
    fn blobs_to_relocate(self, blobs: &[BlobFile], table_bytes: u64) -> &[BlobFile] {
        let mut wanted_count = 0;
        let mut freed = 0;
        // A relocation also rewrites the SST files that refer to the blobs.
        let mut copied = table_bytes;

        for (index, file) in blobs.iter().enumerate() {
            freed += file.garbage_bytes;
            if file.live_bytes < SMALL_BLOB_FILE_BYTES {
                // Merging small files saves inodes and file descriptors, which counts as a gain.
                freed += BLOB_FILE_OVERHEAD_BYTES;
            }
            copied += file.live_bytes;

            if self.justifies(freed, copied) {
                wanted_count = index + 1;
                // Any further files must be worth their copying on their own.
                freed = 0;
                copied = 0;
            }
        }

        let (wanted, _) = blobs.split_at(wanted_count);
        wanted
    }
}

/// Whether a manual compaction includes the files that are already in the last level.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastLevel {
    Skip,
    Rewrite,
}

pub(super) struct Reclaimer {
    pub(super) db: Arc<DB>,
    pub(super) space: WorkingSpace,
    pub(super) damage: KnownDamage,
    pub(super) corruption: Arc<CorruptionState>,
    pub(super) owner: DirectoryOwner,
    /// The data directory.
    pub(super) root: PathBuf,
    pub(super) checkpoints: PathBuf,
    /// An estimate of the size of the blobs that were deleted since the last sweep.
    pub(super) deleted_blob_bytes: AtomicU64,
    pub(super) stop: StopSignal,
}

impl Reclaimer {
    /// Records an error of any read, if it shows corruption. A single node keeps accepting writes,
    /// whereas a cluster member leaves them to the healthy nodes. For `value_key`, see
    /// [`KnownDamage::record`].
    pub(super) fn record_damage(&self, error: &Error, value_key: Option<&[u8]>) {
        if !is_corruption(error) {
            return;
        }
        if self.owner == DirectoryOwner::Cluster {
            return self.corruption.record(error);
        }

        let had_tables = self.damage.has_tables();
        self.damage.record(&self.db, error, value_key);
        if self.damage.has_tables() != had_tables {
            // The next flush could start a compaction before the next measurement.
            self.space.update(&self.db, &self.damage);
        }
    }

    /// Runs the sweeps that are due and at most one relocation, so that a long series of
    /// relocations cannot delay a sweep. Returns whether it relocated anything.
    pub(super) fn run_round(&self, urgency: Urgency) -> Result<bool, CompactionError> {
        self.damage.forget_removed(&self.db);

        let mut sweep_errors = Vec::new();
        for files in FileSet::read_all(&self.db) {
            if !self.is_sweep_due(&files, urgency) {
                continue;
            }

            // Even if this sweep does not fit, the next column family may free space.
            if let Err(error) = self.sweep(files.family, &mut ignore_progress) {
                sweep_errors.push(error);
            }
        }

        let files = FileSet::read(&self.db, VALUES);
        let wanted = urgency.blobs_to_relocate(&files.blobs, files.table_bytes());
        let result = if !wanted.is_empty() {
            self.relocate(&files, wanted).map(|_copied_bytes| true)
        } else if let Some(error) = sweep_errors.first() {
            Err(error.clone())
        } else {
            Ok(false)
        };

        // The health check reports only `Failed` errors, so a failed sweep takes precedence over
        // every other result.
        match sweep_errors.into_iter().find(|error| matches!(error, CompactionError::Failed(_))) {
            Some(failure) => Err(failure),
            None => result,
        }
    }

    /// Reclaims the space of all data that was deleted before this call, and verifies the blob files.
    pub(super) fn run_fully(&self, reporter: &CompactionReporter) -> Result<(), CompactionError> {
        self.damage.forget_removed(&self.db);

        let all = FileSet::read_all(&self.db);
        let total = all.iter().map(|files| files.table_bytes() + files.live_blob_bytes()).sum();
        reporter.set_total(total);

        // Continue after a failed sweep, because the other steps may still free space.
        let mut sweeps_result = Ok(());
        for files in all.iter().rev() {
            let swept = self.sweep(files.family, &mut |bytes| reporter.advance(bytes));
            sweeps_result = sweeps_result.and(swept);
        }

        self.check_blobs(FileSet::read(&self.db, VALUES).blobs.iter())?;
        self.relocate_all(reporter)?;
        sweeps_result
    }

    /// Relocates blobs until none of the files that are worth relocating now is left.
    fn relocate_all(&self, reporter: &CompactionReporter) -> Result<(), CompactionError> {
        let mut files = FileSet::read(&self.db, VALUES);
        let wanted = Urgency::Requested.blobs_to_relocate(&files.blobs, files.table_bytes());
        let Some(last_number) = wanted.last().map(|file| file.number) else { return Ok(()) };

        loop {
            let remaining = blobs_until(&files, last_number);
            if remaining.is_empty() {
                return Ok(());
            }

            let copied_bytes = self.relocate(&files, remaining)?;
            reporter.advance(copied_bytes);
            files = FileSet::read(&self.db, VALUES);
        }
    }

    fn is_sweep_due(&self, files: &FileSet, urgency: Urgency) -> bool {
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

    /// Compacts a column family in key order, a few files of the last level at a time.
    fn sweep(&self, family: &str, advance: &mut dyn FnMut(u64)) -> Result<(), CompactionError> {
        let swept_blob_bytes =
            if family == VALUES { self.deleted_blob_bytes.load(Ordering::Relaxed) } else { 0 };
        self.check_may_run(&FileSet::read(&self.db, family))?;

        // If this flush failed, RocksDB would reject deletes until it has recovered.
        self.release_reserve_below(COMPACTION_MARGIN_BYTES);
        self.flush()?;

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

        self.deleted_blob_bytes.fetch_sub(swept_blob_bytes, Ordering::Relaxed);
        // A compaction does not start after an earlier failure, which only a flush reveals.
        self.flush()
    }

    /// Relocates as many of the `wanted` blob files as fit, and returns the bytes that it copied.
    fn relocate(&self, files: &FileSet, wanted: &[BlobFile]) -> Result<u64, CompactionError> {
        let room = self.require_room(files)?;
        let limit = self.relocation_limit(room);
        // One file may exceed the preferred limit, as long as it fits on the disk.
        let count = count_that_always_fits(&files.blobs, limit).max(1);
        let (batch, _) = wanted.split_at(count.min(wanted.len()));
        let last = batch.last().ok_or(CompactionError::NoRoom)?;
        let bytes = batch.iter().map(|file| file.live_bytes).sum();
        if bytes > room {
            return Err(CompactionError::NoRoom);
        }

        self.damage.check()?;
        // Once these files are empty, RocksDB may continue with as many of the following ones, so
        // twice as many files are checked.
        let relocated_count = blobs_until(files, last.number).len();
        self.check_blobs(files.blobs.iter().take(2 * relocated_count))?;

        self.space.relocation_bytes.store(bytes, Ordering::Relaxed);
        let result = self.empty_blob_files_until(last.number);
        self.space.relocation_bytes.store(0, Ordering::Relaxed);
        result.map(|()| bytes)
    }

    /// Returns how many bytes one relocation should copy if `room` bytes are available for blobs.
    fn relocation_limit(&self, room: u64) -> u64 {
        // Below the threshold, the store rejects new data. A relocation prefers to use a third of
        // the free space above the threshold, within the following bounds.
        let spare = self.space.free_bytes().saturating_sub(self.space.threshold_bytes());
        let preferred = spare / 3;

        // The lower bound allows progress without spare space. It is at most an eighth of the room,
        // because queue workers keep writing below the threshold and need most of that space.
        let limit_min = RELOCATION_BYTES_MIN.min(room / 8);
        let limit_max = RELOCATION_BYTES_MAX.min(room);
        preferred.max(limit_min).min(limit_max)
    }

    /// Makes sure that no compaction on a single node can read a corrupt value from these files.
    fn check_blobs<'a>(
        &self,
        mut files: impl Iterator<Item = &'a BlobFile>,
    ) -> Result<(), CompactionError> {
        // A cluster node has intact copies on other nodes, so it fails and is replaced.
        if self.owner == DirectoryOwner::Cluster {
            return Ok(());
        }
        // Verifying a file takes long, so the remaining files are skipped at shutdown.
        if files.all(|file| self.stop.is_stopped() || self.damage.is_intact(file)) {
            return Ok(());
        }

        // A file is corrupt, so fail if that affects a live value.
        self.damage.check_values(&self.db, &self.stop)?;

        // Only deleted values are corrupt, and a sweep drops them without reading them.
        self.sweep(VALUES, &mut ignore_progress)
    }

    /// Rewrites each SST file that refers to a blob file up to number `last`.
    fn empty_blob_files_until(&self, last: u64) -> Result<(), CompactionError> {
        let mut last_compacted = None;
        loop {
            let files = FileSet::read(&self.db, VALUES);
            let blobs = blobs_until(&files, last);
            let Some(&table_number) = blobs.iter().flat_map(|file| &file.tables).next() else {
                return Ok(());
            };

            self.require_room(&files)?;
            // If the same SST file is still there, its compaction had no effect, and repeating the
            // request would loop forever. The flush reveals any cause other than a lack of space.
            if last_compacted == Some(table_number) {
                self.flush()?;
                return Err(CompactionError::NoRoom);
            }

            // The lists of SST and blob files are not read atomically, so they may have to be read
            // again.
            let Some(table) = files.table(table_number) else { continue };
            last_compacted = Some(table_number);

            // The cutoff is a fraction of the number of files, and RocksDB rounds the product down.
            // Half a file is added, so that a rounding error cannot leave out the last one.
            let cutoff = ((blobs.len() as f64 + 0.5) / files.blobs.len() as f64).min(1.0);
            self.compact_with_blob_gc(table, cutoff)?;
        }
    }

    /// Rewrites the key range of an SST file, and copies its values out of the oldest blob files.
    /// `cutoff` is the fraction of the blob files that count as oldest.
    fn compact_with_blob_gc(&self, table: &LiveFile, cutoff: f64) -> Result<(), CompactionError> {
        let from = table.start_key.as_deref();
        let until = table.end_key.as_deref();

        set_option(&self.db, VALUES, "blob_garbage_collection_age_cutoff", cutoff);
        let result = self.compact(VALUES, from, until, LastLevel::Rewrite);
        set_option(&self.db, VALUES, "blob_garbage_collection_age_cutoff", 0);
        result
    }

    /// Moves a range to the last level.
    fn compact(
        &self,
        family: &str,
        from: Option<&[u8]>,
        until: Option<&[u8]>,
        last_level: LastLevel,
    ) -> Result<(), CompactionError> {
        // The binding discards the error of a compaction, so it shows only in this counter.
        let errors_before = self.background_error_count();

        let mut options = CompactOptions::default();
        if last_level == LastLevel::Rewrite {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        if let Some(family) = self.db.cf_handle(family) {
            self.db.compact_range_cf_opt(family, from, until, &options);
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

    /// Deletes the *reserve*, which is space that was preallocated for a full disk, if less than
    /// `free_bytes` is free. Compactions get that space, because only they can free more.
    pub(super) fn release_reserve_below(&self, free_bytes: u64) {
        if self.space.free_bytes() < free_bytes {
            // If this fails, the compaction reports a lack of space.
            let _ = reserve::release(&self.root);
        }
    }

    fn flush(&self) -> Result<(), CompactionError> {
        let wait_until_done = true;
        flush(&self.db, wait_until_done).map_err(|error| CompactionError::Failed(error.to_string()))
    }

    /// Checks that the next step may run, and returns the space that it may use for blobs.
    fn require_room(&self, files: &FileSet) -> Result<u64, CompactionError> {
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

    fn measure_room(&self, files: &FileSet) -> Option<u64> {
        let unflushed = property_sum(&self.db, MEMTABLE_BYTES);
        self.space.room_beside(files, self.space.free_bytes().saturating_sub(unflushed))
    }

    fn check_may_run(&self, files: &FileSet) -> Result<(), CompactionError> {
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
}

const fn ignore_progress(_bytes: u64) {}

/// Returns the blob files whose numbers are at most `last`.
fn blobs_until(files: &FileSet, last: u64) -> &[BlobFile] {
    let count = files.blobs.partition_point(|file| file.number <= last);
    let (blobs, _) = files.blobs.split_at(count);
    blobs
}

/// Returns how many blob files fit within `limit`, even if they are the largest ones. RocksDB
/// selects the oldest files again for each compaction, so it may copy others than were planned.
fn count_that_always_fits(blobs: &[BlobFile], limit: u64) -> usize {
    let mut sizes: Vec<u64> = blobs.iter().map(|file| file.live_bytes).collect();
    sizes.sort_unstable();

    let mut remaining = limit;
    let mut count = 0;
    for bytes in sizes.into_iter().rev() {
        if bytes > remaining {
            break;
        }
        remaining -= bytes;
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates files of 16 MiB with these amounts of garbage in MiB.
    fn blobs(garbage: &[u64]) -> Vec<BlobFile> {
        let file = |mib: &u64| BlobFile {
            live_bytes: (16 - mib) << 20,
            garbage_bytes: mib << 20,
            ..BlobFile::default()
        };
        garbage.iter().map(file).collect()
    }

    #[test]
    fn blobs_are_relocated_only_as_far_as_their_garbage_justifies() {
        let counts = |blobs: Vec<BlobFile>| {
            [Urgency::Busy, Urgency::Idle, Urgency::Requested]
                .map(|urgency| urgency.blobs_to_relocate(&blobs, 0).len())
        };
        assert_eq!(counts(blobs(&[0; 100])), [0, 0, 0]);
        assert_eq!(counts(blobs(&[8, 8, 0, 0, 0, 8, 0, 1, 0])), [2, 6, 8]);
        let large_store = blobs(&[0; 10_000]);
        assert_eq!(Urgency::LowOnSpace.blobs_to_relocate(&large_store, 0).len(), 0);
    }

    #[test]
    fn batch_size_allows_for_the_largest_files() {
        let blobs = blobs(&[15, 15, 15, 0, 0]);
        assert_eq!([15, 32, 33].map(|mib| count_that_always_fits(&blobs, mib << 20)), [0, 2, 3]);
    }
}
