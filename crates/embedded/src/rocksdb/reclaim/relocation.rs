//! Relocates the live values of the blob files that the [parent module](super) has selected.
//!
//! A relocation uses RocksDB's blob garbage collection, which moves a value when a compaction
//! rewrites the SST file that refers to it. That feature is off at all other times, because it
//! copies values even if nothing was deleted or there is too little free space.

use std::sync::atomic::Ordering;

use kvstore_storage::CompactionError;
use rocksdb::LiveFile;

use super::{
    compactor::{Compactor, LastLevel},
    sweep::{Sweep, ignore_progress},
};
use crate::{
    data_dir::format::DirectoryOwner,
    limits::{RELOCATION_BYTES_MAX, RELOCATION_BYTES_MIN},
    rocksdb::{
        column_families::{VALUES, set_option},
        file_set::{BlobFile, FileSet, first_key, last_key},
    },
};

impl Compactor {
    /// Relocates as many of the `wanted` blob files as fit, and returns the bytes that it copied.
    pub(super) fn relocate(
        &self,
        files: &FileSet,
        wanted: &[BlobFile],
    ) -> Result<u64, CompactionError> {
        let room = self.require_room(files)?;
        let batch = self.select_batch(files, wanted, room);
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

    /// Returns the first of the `wanted` files, as many as one relocation should copy.
    fn select_batch<'a>(
        &self,
        files: &FileSet,
        wanted: &'a [BlobFile],
        room: u64,
    ) -> &'a [BlobFile] {
        let count_within_limit = count_that_always_fits(&files.blobs, self.relocation_limit(room));
        // One file may exceed the limit, and the caller checks that it fits on the disk.
        let count = count_within_limit.max(1).min(wanted.len());
        let (batch, _) = wanted.split_at(count);
        batch
    }

    /// Returns how many bytes one relocation should copy if `room` bytes are available for blobs.
    fn relocation_limit(&self, room: u64) -> u64 {
        // Each copied byte lowers the free space by one byte, and can raise the level of the disk alert
        // by two. A quarter of the space above that level therefore does not fire the alert.
        let spare = self.space.free_bytes().saturating_sub(self.space.alert_bytes());
        let preferred = spare / 4;

        // The lower bound allows progress without spare space. It is at most an eighth of the room,
        // because queue workers keep writing below the threshold and need most of that space.
        let limit_min = RELOCATION_BYTES_MIN.min(room / 8);
        let limit_max = RELOCATION_BYTES_MAX.min(room);
        preferred.max(limit_min).min(limit_max)
    }

    /// Makes sure that no compaction on a single node can read a corrupt value from these files.
    pub(super) fn check_blobs<'a>(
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
        Sweep::run(self, VALUES, &mut ignore_progress)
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

            self.compact_with_blob_gc(table, age_cutoff(blobs.len(), files.blobs.len()))?;
        }
    }

    /// Rewrites the key range of an SST file, and copies its values out of the oldest blob files.
    /// `cutoff` is the fraction of the blob files that count as oldest.
    fn compact_with_blob_gc(&self, table: &LiveFile, cutoff: f64) -> Result<(), CompactionError> {
        set_option(&self.db, VALUES, "blob_garbage_collection_age_cutoff", cutoff);
        let result = self.compact(VALUES, first_key(table), last_key(table), LastLevel::Rewrite);
        set_option(&self.db, VALUES, "blob_garbage_collection_age_cutoff", 0);
        result
    }
}

/// Returns the blob files whose numbers are at most `last`.
pub(super) fn blobs_until(files: &FileSet, last: u64) -> &[BlobFile] {
    let count = files.blobs.partition_point(|file| file.number <= last);
    let (blobs, _) = files.blobs.split_at(count);
    blobs
}

/// Returns how many blob files fit within `limit`, even if they are the largest ones. RocksDB
/// selects the oldest files again for each compaction, so it may copy others than were planned.
pub(super) fn count_that_always_fits(blobs: &[BlobFile], limit: u64) -> usize {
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

/// Returns the fraction with which RocksDB selects the oldest `count` of `total` blob files.
fn age_cutoff(count: usize, total: usize) -> f64 {
    // RocksDB rounds the number of files down. Half a file is added, so that a rounding error
    // cannot leave out the last one.
    ((count as f64 + 0.5) / total as f64).min(1.0)
}
