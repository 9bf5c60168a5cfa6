//! Tracks the part of an import's input that is known to be stored, and saves it in the state file.
//!
//! Batches get sequence numbers in input order, but can finish in any order. The stored prefix ends
//! at the first batch that is not stored yet. For example, if batches 0, 2 and 3 are stored, the
//! prefix ends after batch 0, and a resumed import would send batches 1 to 3 again.

use std::collections::BTreeMap;

use crate::{
    amount::ProgressAmount,
    import::{batch::ImportBatch, state::ImportState},
    resume_file::ResumeFile,
};

pub(super) struct StoredPrefix {
    pub(super) state: ImportState,
    file: Option<ResumeFile>,
    /// The sequence number of the first batch after the prefix.
    first_unstored_sequence: u64,
    /// Stored batches that wait for an earlier batch, by sequence number.
    completed_early: BTreeMap<u64, StoredBatch>,
    /// The number of bytes read from the input file at the end of the prefix.
    bytes_read: u64,
}

struct StoredBatch {
    batch: Box<ImportBatch>,
    /// The number of its items that the server rejected.
    rejected: u64,
}

impl StoredPrefix {
    pub(super) const fn new(state: ImportState, file: Option<ResumeFile>) -> Self {
        Self {
            state,
            file,
            first_unstored_sequence: 0,
            completed_early: BTreeMap::new(),
            bytes_read: 0,
        }
    }

    /// Records a stored batch. `newly_rejected` counts the items that the server rejected, apart
    /// from those that the state already lists as skipped.
    pub(super) fn add(&mut self, sequence: u64, batch: Box<ImportBatch>, newly_rejected: usize) {
        let rejected_earlier = self.state.skipped_lines(&batch.range).len();
        let rejected = (newly_rejected + rejected_earlier) as u64;
        self.completed_early.insert(sequence, StoredBatch { batch, rejected });

        while let Some(next) = self.completed_early.remove(&self.first_unstored_sequence) {
            self.extend_with(next);
        }
    }

    fn extend_with(&mut self, StoredBatch { batch, rejected }: StoredBatch) {
        self.first_unstored_sequence += 1;
        self.bytes_read = batch.bytes_read;

        // A resumed import must skip the same collections as this run.
        if let Some(request) = &batch.append {
            self.state.collections.record_line(request);
            if rejected > 0 {
                self.state.collections.skip(request);
            }
        }
        self.state.mark_stored(batch.range, batch.totals, rejected);
    }

    pub(super) fn amount(&self) -> ProgressAmount {
        ProgressAmount { entries: self.state.totals().entries, bytes: self.bytes_read }
    }

    /// Saves the state, if there is a state file.
    pub(super) fn save(&self) -> anyhow::Result<()> {
        match &self.file {
            Some(file) => self.state.save(file),
            None => Ok(()),
        }
    }
}
