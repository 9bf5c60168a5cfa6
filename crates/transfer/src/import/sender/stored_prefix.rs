//! Tracks the part of an import's input that is known to be stored, and saves it in the state file.
//!
//! Batches get sequence numbers in input order, but can finish in any order. The stored prefix ends
//! at the first batch that is not stored yet. For example, if batches 0, 2 and 3 are stored, the
//! prefix ends after batch 0, and a resumed import would send batches 1 to 3 again. That is only safe
//! while the server remembers them, so the state also says when the oldest of them was sent.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use kvstore_types::Timestamp;

use crate::{
    amount::ProgressAmount,
    import::{batch::ImportBatch, state::ImportState},
    resume_file::ResumeFile,
};

/// The maximum number of batches that are started beyond the prefix. Once a resumed import has stored
/// this many, it has therefore passed all batches that the interrupted one has sent.
const BATCHES_AHEAD_MAX: u64 = 4096;

pub(super) struct StoredPrefix {
    pub(super) state: ImportState,
    file: Option<ResumeFile>,
    /// The sequence number of the first batch after the prefix.
    first_unstored_sequence: u64,
    /// Stored batches that wait for an earlier batch, by sequence number.
    completed_early: BTreeMap<u64, StoredBatch>,
    /// The number of bytes read from the input file at the end of the prefix.
    bytes_read: u64,
    /// When each batch after the prefix was started.
    started: VecDeque<Instant>,
    /// The time by the server's clock, and when it was read.
    server_time: (Timestamp, Instant),
    /// The `unconfirmed_since` of the interrupted import.
    inherited_since: Option<i64>,
}

struct StoredBatch {
    batch: Box<ImportBatch>,
    /// The number of its items that the server rejected.
    rejected: u64,
}

impl StoredPrefix {
    pub(super) fn new(
        state: ImportState,
        file: Option<ResumeFile>,
        server_time: Timestamp,
    ) -> Self {
        Self {
            started: VecDeque::new(),
            server_time: (server_time, Instant::now()),
            inherited_since: state.unconfirmed_since,
            state,
            file,
            first_unstored_sequence: 0,
            completed_early: BTreeMap::new(),
            bytes_read: 0,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        (self.started.len() as u64) < BATCHES_AHEAD_MAX
    }

    /// Records that the next batch is about to be sent.
    pub(super) fn start_batch(&mut self) {
        self.started.push_back(Instant::now());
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
        if self.first_unstored_sequence >= BATCHES_AHEAD_MAX {
            self.inherited_since = None;
        }
        self.started.pop_front();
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

    /// Saves the state of an import that may send more batches before it saves again.
    pub(super) fn save(&mut self) -> anyhow::Result<()> {
        self.save_with(Some(self.started.front().copied().unwrap_or_else(Instant::now)))
    }

    /// Saves the state of an import that sends nothing more. If it knows the outcome of every batch,
    /// it can be resumed at any time.
    pub(super) fn save_last(&mut self) -> anyhow::Result<()> {
        self.save_with(self.started.front().copied())
    }

    fn save_with(&mut self, unconfirmed_since: Option<Instant>) -> anyhow::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };

        let (server_time, read_at) = self.server_time;
        let by_server = |at: Instant| server_time.plus_seconds((at - read_at).as_secs());
        let since = unconfirmed_since.map(|at| by_server(at).as_micros());
        self.state.unconfirmed_since = self.inherited_since.or(since);
        self.state.save(file)
    }
}
