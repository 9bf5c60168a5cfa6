//! Keeps compactions within the free disk space.
//!
//! A compaction writes its output before it deletes its input, and it is the only way to free the
//! space of deleted data. It must therefore always find room, which is called its *working space*.
//! As the disk fills up, three measures apply in this order:
//!
//! 1. Writes are throttled, so that level 0 stays small (`compaction_throttle.rs`).
//! 2. The store rejects new data that would use the working space (`disk/free_space.rs`).
//! 3. Compactions that do not fit are paused, for example if another program has filled the disk.
//!
//! RocksDB's `SstFileManager` can also limit compactions by free space. However, it ignores
//! [relocations](super::reclaim), and it assumes that the output is as large as the input, so
//! deleting data would never end its pause.

use std::{
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use rocksdb::DB;

use super::{
    column_families::{COLUMN_FAMILIES, set_option},
    corruption::damage::KnownDamage,
    file_set::FileSet,
    options::sst_files::{CompactionSizes, SstFileOptions},
};
use crate::{
    disk::{free_space::threshold_bytes, usage::free_bytes_at},
    limits::COMPACTION_MARGIN_BYTES,
};

pub(super) struct WorkingSpace {
    path: PathBuf,
    /// The configured minimum of free space, from which the threshold for new data is computed.
    floor_bytes: u64,
    pub(super) sizes: CompactionSizes,
    paused: Mutex<PausedFamilies>,
    /// The space that the largest next compaction of any column family needs, as last measured.
    compaction_bytes: AtomicU64,
    /// The size of the blobs that `relocation.rs` is relocating.
    pub(super) relocation_bytes: AtomicU64,
    /// The size of the next level 0 compaction, as a percentage of the size that throttles writes.
    backlog_percent: AtomicU64,
}

impl WorkingSpace {
    pub(super) fn new(path: PathBuf, floor_bytes: u64, files: SstFileOptions) -> Self {
        let paused = if files.starts_paused { COLUMN_FAMILIES.to_vec() } else { Vec::new() };
        Self {
            path,
            floor_bytes,
            sizes: files.sizes(),
            paused: Mutex::new(PausedFamilies(paused)),
            compaction_bytes: AtomicU64::new(0),
            relocation_bytes: AtomicU64::new(0),
            backlog_percent: AtomicU64::new(0),
        }
    }

    /// Measures the working space, and pauses or resumes the compactions of each column family.
    pub(super) fn update(&self, db: &DB, damage: &KnownDamage) {
        let mut paused = self.paused.lock();
        let free = self.free_bytes();
        let mut largest_compaction = 0;
        let mut backlog = 0;

        // Each `FileSet` lists the SST files and blob files of one column family.
        for files in &FileSet::read_all(db) {
            largest_compaction = largest_compaction.max(self.needed_bytes(files));
            backlog = backlog.max(files.level_0_compaction_bytes());

            // RocksDB rejects all writes once a compaction has read a corrupt SST file.
            let fits = self.room_for_blobs(files, free).is_some();
            if fits && !damage.affects(files) {
                paused.resume(db, files.family);
            } else {
                paused.pause(db, files.family);
            }
        }

        self.backlog_percent.store(100 * backlog / self.backlog_bytes_max(free), Ordering::Relaxed);
        self.compaction_bytes.store(largest_compaction, Ordering::Relaxed);
    }

    /// Returns the space that the next compaction of a column family may need.
    fn needed_bytes(&self, files: &FileSet) -> u64 {
        // A blob file is freed only after all of its live values have been copied.
        self.input_bytes(files) + files.largest_blob_file_bytes()
    }

    /// Returns the input size of a level 0 compaction (the *backlog*) at which writes are
    /// throttled.
    fn backlog_bytes_max(&self, free: u64) -> u64 {
        // Level 0 and the base level can each reach the base size before a compaction starts, so a
        // limit below twice that size could throttle writes with no compaction due.
        (free / 4).max(2 * self.sizes.base_level_bytes)
    }

    /// Returns how much of `free` the next compaction of these SST files would leave for blobs, or
    /// `None` if that compaction does not fit.
    pub(super) fn room_for_blobs(&self, files: &FileSet, free: u64) -> Option<u64> {
        let input = self.input_bytes(files);
        // The output omits the estimated share of rows that tombstones have deleted.
        let output = input - files.deleted_share(input, files.tombstones());
        let margin = COMPACTION_MARGIN_BYTES.min(free / 2);
        (free - margin).checked_sub(output)
    }

    /// Returns the input size of the largest compaction, times the number that can run at once.
    fn input_bytes(&self, files: &FileSet) -> u64 {
        files.largest_compaction_bytes(self.sizes.compaction_bytes) * self.sizes.concurrent
    }

    /// Returns the working space, which is the free space that compactions may need at once.
    pub(super) fn bytes(&self) -> u64 {
        self.compaction_bytes.load(Ordering::Relaxed)
            + self.relocation_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the next level 0 compaction, relative to the size at which writes are
    /// throttled.
    pub(super) fn backlog_percent(&self) -> u64 {
        self.backlog_percent.load(Ordering::Relaxed)
    }

    /// Returns the free space below which the disk alert fires. It is twice the threshold at which the
    /// store rejects new data.
    pub(super) fn alert_bytes(&self) -> u64 {
        threshold_bytes(self.floor_bytes, self.bytes()).saturating_mul(2)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        free_bytes_at(&self.path)
    }
}

/// The column families whose automatic compactions are paused.
struct PausedFamilies(Vec<&'static str>);

impl PausedFamilies {
    fn pause(&mut self, db: &DB, family: &'static str) {
        if !self.0.contains(&family) {
            set_option(db, family, "disable_auto_compactions", true);
            self.0.push(family);
        }
    }

    fn resume(&mut self, db: &DB, family: &'static str) {
        if self.0.contains(&family) {
            set_option(db, family, "disable_auto_compactions", false);
            self.0.retain(|other| *other != family);
        }
    }
}
