//! Returns the space of deleted data to the file system, either completely on request or in a
//! *round*, which is one of the periodic searches for garbage.
//!
//! RocksDB compacts in response to new writes, and it does not know how many bytes those writes make
//! obsolete. This module therefore starts two kinds of manual compaction:
//!
//! - A *sweep* (`sweep.rs`) drops a column family's deleted and overwritten rows from its SST files.
//! - A *relocation* (`relocation.rs`) copies the live values out of the oldest blob files, so that
//!   those files can be deleted.
//!
//! Both work in steps that fit on the disk, and only if they may free enough for what they copy.

pub(crate) mod compactor;
mod relocation;
pub(crate) mod schedule;
mod sweep;
mod sweep_schedule;
mod urgency;

use kvstore_storage::{CompactionError, CompactionReporter};

use self::{
    compactor::Compactor, relocation::blobs_until, sweep::Sweep, sweep_schedule::SweepSchedule,
    urgency::Urgency,
};
use super::{column_families::VALUES, file_set::FileSet};

/// The result of one periodic search for space to reclaim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundOutcome {
    /// One batch of blob files was relocated, and more may be waiting.
    Relocated,
    NothingToRelocate,
}

impl Compactor {
    /// Takes one step of each sweep that is due, and runs at most one relocation, so that neither
    /// kind of work can delay the other for long. It first forgets the corrupt values and files
    /// (`damage`) that no longer exist.
    fn run_round(
        &self,
        sweeps: &mut SweepSchedule,
        urgency: Urgency,
    ) -> Result<RoundOutcome, CompactionError> {
        self.damage.forget_removed(&self.db);
        let sweep_errors = sweeps.advance(self, urgency);
        let relocation = self.relocate_once(urgency);

        // The health check reports only `Failed` errors, so a failed sweep takes precedence over
        // every other result.
        let failure = sweep_errors.iter().find(|error| matches!(error, CompactionError::Failed(_)));
        if let Some(failure) = failure {
            return Err(failure.clone());
        }

        let outcome = relocation?;
        if outcome == RoundOutcome::NothingToRelocate
            && let Some(error) = sweep_errors.first()
        {
            return Err(error.clone());
        }
        Ok(outcome)
    }

    fn relocate_once(&self, urgency: Urgency) -> Result<RoundOutcome, CompactionError> {
        let files = FileSet::read(&self.db, VALUES);
        let wanted = urgency.blobs_to_relocate(&files.blobs, files.table_bytes());
        if wanted.is_empty() {
            return Ok(RoundOutcome::NothingToRelocate);
        }

        self.relocate(&files, wanted)?;
        Ok(RoundOutcome::Relocated)
    }

    /// Reclaims the space of all data that was deleted before this call, and verifies the blob
    /// files.
    pub(super) fn run_fully(&self, reporter: &CompactionReporter) -> Result<(), CompactionError> {
        self.damage.forget_removed(&self.db);

        let all = FileSet::read_all(&self.db);
        let total = all.iter().map(FileSet::live_bytes).sum();
        reporter.set_total(total);

        // Continue after a failed sweep, because the other steps may still free space.
        let mut sweeps_result = Ok(());
        for files in all.iter().rev() {
            let swept = Sweep::run(self, files.family, &mut |bytes| reporter.advance(bytes));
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
}
