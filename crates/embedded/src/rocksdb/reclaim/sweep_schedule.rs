//! Starts sweeps automatically, and limits the time that they waste.
//!
//! The amount of garbage in a column family is unknown, because the log does not record the size of
//! what a write replaces, and RocksDB finds out only when it compacts. An average would miss a few
//! large rows among many small ones. A sweep therefore starts as soon as it *could* free enough,
//! which it would if every replaced row had the largest possible size. In return, a step that turns
//! out to free little is followed by a rest that is many times as long as the step.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use kvstore_storage::CompactionError;

use super::{compactor::Compactor, sweep::Sweep, urgency::Urgency};
use crate::{
    limits::{ENTRY_ROW_BYTES_MAX, SWEEP_REST_FACTOR, SWEEP_REST_SECONDS_MAX},
    rocksdb::{
        column_families::{ENTRIES, VALUES, property},
        file_set::FileSet,
        options::column_family::BLOB_BYTES_MIN,
    },
};

pub(super) struct SweepSchedule {
    /// The sweeps that have started, at most one for each column family.
    running: Vec<Sweep>,
    /// The duration of the last steps that freed too little.
    wasted: Duration,
    wasted_at: Instant,
    /// Whether the last call of `advance` checked every column family, and found no sweep to run.
    has_nothing_to_do: bool,
}

impl SweepSchedule {
    pub(crate) fn new() -> Self {
        Self {
            running: Vec::new(),
            wasted: Duration::ZERO,
            wasted_at: Instant::now(),
            has_nothing_to_do: false,
        }
    }

    pub(super) const fn has_nothing_to_do(&self) -> bool {
        self.has_nothing_to_do
    }

    /// Returns whether a sweep that has started may take its next step.
    pub(super) fn can_continue(&self, urgency: Urgency) -> bool {
        !self.running.is_empty() && !self.is_resting(urgency)
    }

    /// Forgets the running sweeps, because a full compaction is about to do their work.
    pub(super) fn cancel(&mut self) {
        self.running.clear();
    }

    /// Takes one step in each column family that needs it, and returns the errors. Even if one step
    /// does not fit on the disk, the next one may free space.
    pub(super) fn advance(
        &mut self,
        compactor: &Compactor,
        urgency: Urgency,
    ) -> Vec<CompactionError> {
        self.has_nothing_to_do = false;
        if self.is_resting(urgency) {
            return Vec::new();
        }

        self.has_nothing_to_do = true;
        let mut errors = Vec::new();
        let mut wasted = Duration::ZERO;
        for files in FileSet::read_all(&compactor.db) {
            let started = Instant::now();
            match self.step(compactor, &files, urgency) {
                Ok(TimeSpent::Worthwhile) => {}
                Ok(TimeSpent::Wasted) => wasted += started.elapsed(),
                Err(error) => errors.push(error),
            }
        }

        self.wasted = wasted;
        self.wasted_at = Instant::now();
        errors
    }

    fn is_resting(&self, urgency: Urgency) -> bool {
        self.wasted_at.elapsed() < rest_after(self.wasted, urgency)
    }

    /// Takes the next step of a column family's sweep, which it starts if one is due.
    fn step(
        &mut self,
        compactor: &Compactor,
        files: &FileSet,
        urgency: Urgency,
    ) -> Result<TimeSpent, CompactionError> {
        let is_running = self.running.iter().any(|sweep| sweep.family() == files.family);
        if !is_running && is_due(compactor, files, urgency) {
            self.running.push(Sweep::start(compactor, files.family)?);
        }

        let Some(sweep) = self.running.iter_mut().find(|sweep| sweep.family() == files.family)
        else {
            return Ok(TimeSpent::Wasted);
        };

        self.has_nothing_to_do = false;
        let Some(step) = sweep.step(compactor)? else {
            self.running.retain(|sweep| sweep.family() != files.family);
            return Ok(TimeSpent::Wasted);
        };

        // The compactions that a busy store's own writes cause would have freed these bytes soon.
        if urgency != Urgency::Busy && urgency.justifies(step.freed_bytes, step.copied_bytes) {
            return Ok(TimeSpent::Worthwhile);
        }
        Ok(TimeSpent::Wasted)
    }
}

enum TimeSpent {
    Worthwhile,
    /// The step has freed little, or there was nothing to do.
    Wasted,
}

fn rest_after(wasted: Duration, urgency: Urgency) -> Duration {
    let factor = if urgency == Urgency::LowOnSpace { 1 } else { SWEEP_REST_FACTOR };
    (wasted * factor).min(Duration::from_secs(SWEEP_REST_SECONDS_MAX))
}

/// Returns whether a sweep could free enough space for the data that it may have to copy.
fn is_due(compactor: &Compactor, files: &FileSet, urgency: Urgency) -> bool {
    // A sweep would only disturb the order in which RocksDB works off its backlog.
    let is_compacting = property(&compactor.db, files.family, "rocksdb.compaction-pending") > 0;
    if urgency == Urgency::Busy && is_compacting {
        return false;
    }

    let freed = garbage_bytes_max(compactor, files).min(files.live_bytes());
    urgency.justifies(freed, files.table_bytes().saturating_sub(freed))
}

fn garbage_bytes_max(compactor: &Compactor, files: &FileSet) -> u64 {
    // Only entries are overwritten. In the other column families, each hidden row has a tombstone.
    if files.family == ENTRIES {
        let replaced_entries = compactor.replaced_entries.load(Ordering::Relaxed);
        return replaced_entries.saturating_mul(ENTRY_ROW_BYTES_MAX);
    }

    let tombstones = files.tombstones()
        + property(&compactor.db, files.family, "rocksdb.num-deletes-active-mem-table")
        + property(&compactor.db, files.family, "rocksdb.num-deletes-imm-mem-tables");
    if files.family == VALUES {
        let largest_value = files.largest_blob_file_bytes().max(BLOB_BYTES_MIN);
        return tombstones.saturating_mul(largest_value);
    }

    // The remaining rows are small, or are deleted in the order of their age whatever their size.
    files.deleted_share(files.table_bytes(), tombstones)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rest_is_short_only_if_space_is_low() {
        let rests = |seconds| {
            [Urgency::Busy, Urgency::Idle, Urgency::LowOnSpace]
                .map(|urgency| rest_after(Duration::from_secs(seconds), urgency).as_secs())
        };
        assert_eq!(rests(0), [0, 0, 0]);
        assert_eq!(rests(2), [60, 60, 2]);
        assert_eq!(rests(30), [120, 120, 30]);
    }
}
