//! Sweeps one column family.
//!
//! A write or a deletion only adds a row to RocksDB's upper levels, where it hides the older row. A
//! sweep compacts such rows into the last level, which drops the hidden rows from the SST files. It
//! also drops the blob files that have no live value left. It proceeds in key order, a few files at
//! a time, and rewrites only the files that an upper level overlaps.

use std::sync::atomic::Ordering;

use kvstore_storage::CompactionError;
use rocksdb::LiveFile;

use super::compactor::{Compactor, LastLevel};
use crate::{
    limits::{COMPACTION_MARGIN_BYTES, SWEEP_STEP_BYTES_MAX},
    rocksdb::{
        column_families::ENTRIES,
        file_set::{FileSet, first_key, last_key, total_bytes},
    },
    tables::layout::key_after,
};

pub(super) struct Sweep {
    family: &'static str,
    /// The keys that are left. Keys that are added beyond them belong to the next sweep, so that a
    /// sweep ends even while an application keeps appending.
    remaining: KeySpan,
    /// The part of `Compactor::replaced_entries` that this sweep covers.
    replaced_entries: u64,
}

/// A range of keys that includes both bounds.
struct KeySpan {
    first: Vec<u8>,
    last: Vec<u8>,
}

/// The effect of one step of a sweep.
pub(super) struct SweepStep {
    pub(super) freed_bytes: u64,
    pub(super) copied_bytes: u64,
}

impl Sweep {
    /// Starts a sweep that covers all earlier writes.
    pub(crate) fn start(
        compactor: &Compactor,
        family: &'static str,
    ) -> Result<Self, CompactionError> {
        let replaced_entries =
            if family == ENTRIES { compactor.replaced_entries.load(Ordering::Relaxed) } else { 0 };
        compactor.check_may_run(&FileSet::read(&compactor.db, family))?;

        // If this flush failed, RocksDB would reject deletes until it has recovered.
        compactor.release_reserve_below(COMPACTION_MARGIN_BYTES);
        compactor.flush()?;
        // RocksDB omits the last write from a flush if another flush was in progress.
        compactor.flush()?;

        let files = FileSet::read(&compactor.db, family);
        let last = files.tables.iter().map(last_key).max().unwrap_or_default().to_vec();
        Ok(Self { family, remaining: KeySpan { first: Vec::new(), last }, replaced_entries })
    }

    /// Runs a whole sweep. Calls `advance` with the size of the files that it has passed.
    pub(crate) fn run(
        compactor: &Compactor,
        family: &'static str,
        advance: &mut dyn FnMut(u64),
    ) -> Result<(), CompactionError> {
        let mut sweep = Self::start(compactor, family)?;
        let planned = FileSet::read(&compactor.db, family);
        let mut unreported = planned.last_level();

        while sweep.step(compactor)?.is_some() {
            let count = unreported.partition_point(|file| !sweep.remaining.overlaps(file));
            let (passed, rest) = unreported.split_at(count);
            advance(total_bytes(passed));
            unreported = rest;
        }

        advance(total_bytes(unreported));
        Ok(())
    }

    pub(crate) const fn family(&self) -> &'static str {
        self.family
    }

    /// Compacts the next few files. Returns `None` if there are none, which ends the sweep. A step
    /// that has failed can be repeated.
    pub(super) fn step(
        &mut self,
        compactor: &Compactor,
    ) -> Result<Option<SweepStep>, CompactionError> {
        let before = FileSet::read(&compactor.db, self.family);
        let step_bytes = compactor.space.sizes.compaction_bytes.min(SWEEP_STEP_BYTES_MAX);
        let Some(span) = self.remaining.next_step(&before, step_bytes) else {
            // A compaction does not start after an earlier failure, which only a flush reveals.
            compactor.flush()?;
            let swept = std::mem::take(&mut self.replaced_entries);
            compactor.replaced_entries.fetch_sub(swept, Ordering::Relaxed);
            return Ok(None);
        };

        compactor.require_room(&before)?;
        compactor.compact(self.family, &span.first, &span.last, LastLevel::Skip)?;
        self.drop_tombstones(compactor, &span)?;
        self.remaining.first = key_after(&span.last);

        let after = FileSet::read(&compactor.db, self.family);
        Ok(Some(SweepStep {
            freed_bytes: before.live_bytes().saturating_sub(after.live_bytes()),
            copied_bytes: after.table_bytes_added_since(&before),
        }))
    }

    /// Rewrites the files of the last level that still have tombstones. RocksDB leaves them there if
    /// it can move a file without merging it, or if a snapshot needed the deleted rows.
    fn drop_tombstones(
        &self,
        compactor: &Compactor,
        span: &KeySpan,
    ) -> Result<(), CompactionError> {
        let files = FileSet::read(&compactor.db, self.family);
        for file in files.last_level() {
            if file.num_deletions > 0 && span.overlaps(file) {
                let first = first_key(file);
                let last = last_key(file);
                compactor.compact(self.family, first, last, LastLevel::Rewrite)?;
            }
        }
        Ok(())
    }
}

impl KeySpan {
    fn overlaps(&self, file: &LiveFile) -> bool {
        let first = first_key(file).max(self.first.as_slice());
        let last = last_key(file).min(self.last.as_slice());
        first <= last
    }

    /// Returns the first part of this span in which a file may hide rows. The part ends once it has
    /// passed `bytes_max` of the last level.
    fn next_step(&self, files: &FileSet, bytes_max: u64) -> Option<Self> {
        let hiding_files = files.tables_that_may_hide_rows().filter(|file| self.overlaps(file));
        let hiding_file = hiding_files.min_by_key(|file| first_key(file))?;
        let mut step = Self {
            first: first_key(hiding_file).max(self.first.as_slice()).to_vec(),
            last: last_key(hiding_file).min(self.last.as_slice()).to_vec(),
        };

        let mut bytes = 0;
        for file in files.last_level() {
            if !step.overlaps(file) {
                continue;
            }
            bytes += file.size as u64;
            if bytes >= bytes_max {
                step.last = last_key(file).min(step.last.as_slice()).to_vec();
                break;
            }
        }
        Some(step)
    }
}

/// The `advance` callback for a sweep whose progress is not reported.
pub(super) const fn ignore_progress(_bytes: u64) {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocksdb::{column_families::VALUES, file_set::tests::file_set};

    /// Returns the steps for these upper files, each with its number of tombstones. The last level
    /// has the files `a` to `b`, `c` to `d` and so on, and a step may cover two of them.
    fn steps(family: &'static str, upper: &[(&str, &str, u64)]) -> Vec<String> {
        let last_level = [("a", "b"), ("c", "d"), ("e", "f"), ("g", "h"), ("i", "j")];
        let mut layout: Vec<_> =
            upper.iter().map(|(first, last, _)| (5, *first, *last, 1)).collect();
        layout.extend(last_level.map(|(first, last)| (6, first, last, 100)));
        let mut files = file_set(&layout);
        files.family = family;
        for (file, (_, _, tombstones)) in files.tables.iter_mut().zip(upper) {
            file.num_deletions = *tombstones;
        }

        let mut remaining = KeySpan { first: Vec::new(), last: b"k".to_vec() };
        let mut steps = Vec::new();
        while let Some(step) = remaining.next_step(&files, 200) {
            remaining.first = key_after(&step.last);
            let text = [step.first, b"-".to_vec(), step.last].concat();
            steps.push(String::from_utf8(text).unwrap().replace('\0', "+"));
        }
        steps
    }

    #[test]
    fn steps_cover_only_the_keys_of_files_that_may_hide_rows() {
        assert_eq!(steps(ENTRIES, &[]), [""; 0]);
        assert_eq!(steps(ENTRIES, &[("e", "e", 1)]), ["e-e"]);
        assert_eq!(steps(ENTRIES, &[("a", "a", 0), ("i", "j", 0)]), ["a-a", "i-j"]);
        assert_eq!(steps(ENTRIES, &[("a", "z", 0)]), ["a-d", "d+-h", "h+-k"]);
        assert_eq!(steps(VALUES, &[("a", "d", 0), ("e", "f", 1), ("g", "j", 0)]), ["e-f"]);
    }
}
