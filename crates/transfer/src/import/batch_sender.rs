//! Receives batches from the reader thread and sends several of them concurrently. Batches that
//! share a key are sent sequentially, so that the later of two lines with the same key wins.
//!
//! Batches get sequence numbers in input order, but can finish in any order. The saved state only
//! advances over the *stored prefix*, which ends at the first batch that is not stored yet. For
//! example, if batches 0, 2 and 3 are stored, the state ends after batch 0, and batches 2 and 3
//! wait in `completed_early` for batch 1. A resumed import would send batches 1 to 3 again.
//!
//! A batch is *large* if it exceeds `IMPORT_SMALL_BATCH_BYTES_MAX`, and large batches have a lower
//! concurrency limit. A batch that restores metadata or exceeds `REQUEST_JSON_BYTES_MAX` starts
//! only when no other batch is in flight.
//!
//! A batch holds either ordinary entries or one *append*, which is an input line that adds elements
//! to a collection. If `--skip-invalid` skips such a line, the later lines of that collection are
//! skipped too, because the collection would otherwise have a gap.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, anyhow};
use foldhash::HashSet;
use kvstore_client::Client;
use tokio::{sync::mpsc::Receiver, task::JoinSet};

use super::{
    batcher::{ImportBatch, OnInvalid, ReaderMessage},
    send::{RetryingSender, SendError, SendResult, with_key},
    skipped_collections::SkippedCollections,
    state::{ImportState, ImportTotals},
};
use crate::{
    amount::ProgressAmount,
    frontend::{Frontend, ProgressReporter},
    limits::{
        IMPORT_BATCHES_IN_FLIGHT_MAX, IMPORT_ERRORS_SHOWN_MAX, IMPORT_SMALL_BATCH_BYTES_MAX,
        IMPORT_SMALL_BATCHES_IN_FLIGHT_MAX, REQUEST_JSON_BYTES_MAX,
    },
    resume_file::ResumeFile,
    retry::OutageTracker,
};

/// The interval at which progress is displayed and the state is saved.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The outcome of an import that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportOutcome {
    Done(ImportTotals),
    /// A signal stopped the import.
    Interrupted(ImportTotals),
}

/// Sends the batches of an import and tracks which of them are stored.
pub(super) struct BatchSender {
    sender: Arc<RetryingSender>,
    state: ImportState,
    file: Option<ResumeFile>,
    progress: Box<dyn ProgressReporter>,
    in_flight: JoinSet<FinishedSend>,
    /// The number of batches in flight that are not small.
    large_in_flight: usize,
    /// Whether a batch is in flight that restores entries with their metadata.
    is_restoring: bool,
    /// The key hashes of the batches in flight.
    keys: HashSet<u64>,
    /// Batches that completed before an earlier batch, by sequence number.
    completed_early: BTreeMap<u64, StoredBatch>,
    /// The collections that are being skipped. Unlike the copy in `state`, which ends at the last
    /// batch that is known to be stored, this covers every batch that has been started.
    collections: SkippedCollections,
    /// The sequence number of the next batch to start.
    next_sequence: u64,
    /// The sequence number of the first batch after the stored prefix.
    first_unstored_sequence: u64,
    invalid_count: u64,
    /// The number of bytes read from the input file at the end of the stored prefix.
    bytes_read: u64,
    /// The first failure of a batch. Once it is set, no further batch starts.
    failure: Option<anyhow::Error>,
}

/// The messages of the reader thread that have been received but not acted on yet.
#[derive(Default)]
struct Inbox {
    /// The next batch, which waits until it can be started.
    batch: Option<Box<ImportBatch>>,
    /// The reader's result, once the reader has finished.
    end: Option<anyhow::Result<ImportTotals>>,
}

/// The result of a task that sent a batch.
struct FinishedSend {
    sequence: u64,
    batch: Box<ImportBatch>,
    result: Result<SendResult, SendError>,
}

struct StoredBatch {
    batch: Box<ImportBatch>,
    /// The number of its items that the server rejected.
    rejected: u64,
}

impl BatchSender {
    pub(super) fn new(
        client: Client,
        outage: OutageTracker,
        on_invalid: OnInvalid,
        state: ImportState,
        file: Option<ResumeFile>,
        progress: Box<dyn ProgressReporter>,
    ) -> Self {
        let restores_metadata = state.restores_metadata();
        let sender = RetryingSender::new(
            client,
            outage,
            on_invalid,
            state.name.clone(),
            restores_metadata.then_some(state.applied_revision),
        );

        Self {
            sender: Arc::new(sender),
            collections: state.collections.clone(),
            state,
            file,
            progress,
            in_flight: JoinSet::new(),
            large_in_flight: 0,
            is_restoring: false,
            keys: HashSet::default(),
            completed_early: BTreeMap::new(),
            next_sequence: 0,
            first_unstored_sequence: 0,
            invalid_count: 0,
            bytes_read: 0,
            failure: None,
        }
    }

    /// Runs until the entire source is stored, a signal arrives, or an error occurs.
    pub(super) async fn run(
        &mut self,
        mut source: Receiver<ReaderMessage>,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<ImportOutcome> {
        self.save()?;
        let mut signals =
            frontend.register_signals().context("failed to register signal handlers")?;
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);

        let mut inbox = Inbox::default();
        let mut interrupted = false;

        loop {
            let is_stopping = interrupted || self.failure.is_some();
            if !is_stopping {
                self.start_waiting_batch(&mut inbox);
            }

            let has_started_all = inbox.end.is_some() && inbox.batch.is_none();
            if self.in_flight.is_empty() && (is_stopping || has_started_all) {
                break;
            }

            let can_receive = !is_stopping && inbox.batch.is_none() && inbox.end.is_none();
            tokio::select! {
                biased;
                _ = signals.next() => {
                    // Cancel the requests that are waiting to retry an unavailable server.
                    self.sender.stop.cancel();
                    // The first signal waits for the batches in flight, but the second does not.
                    if interrupted {
                        break;
                    }
                    interrupted = true;
                }
                Some(done) = self.in_flight.join_next() => self.on_batch_finished(done?, frontend)?,
                message = source.recv(), if can_receive => self.on_message(message, &mut inbox),
                _ = ticks.tick() => {
                    self.show_progress();
                    self.save()?;
                }
            }
        }

        self.finish(inbox.end, interrupted)
    }

    fn start_waiting_batch(&mut self, inbox: &mut Inbox) {
        if let Some(batch) = inbox.batch.take_if(|batch| self.can_start(batch)) {
            self.start(batch);
        }
    }

    /// Handles a message from the reader thread. `None` means that the channel was closed.
    fn on_message(&mut self, message: Option<ReaderMessage>, inbox: &mut Inbox) {
        match message {
            Some(ReaderMessage::ImportBatch(batch)) => inbox.batch = Some(batch),
            Some(ReaderMessage::Invalid { location, reason }) => {
                self.report_invalid(&location, &reason);
            }
            Some(ReaderMessage::Note(text)) => self.progress.message_sink().show(&text),
            Some(ReaderMessage::End(result)) => inbox.end = Some(result),
            None => {
                let error = anyhow!("the thread that reads the input exited unexpectedly");
                inbox.end = Some(Err(error));
            }
        }
    }

    fn finish(
        &mut self,
        end: Option<anyhow::Result<ImportTotals>>,
        interrupted: bool,
    ) -> anyhow::Result<ImportOutcome> {
        let amount = self.amount();
        self.progress.end(amount);
        self.save()?;

        if self.invalid_count > IMPORT_ERRORS_SHOWN_MAX {
            let more = self.invalid_count - IMPORT_ERRORS_SHOWN_MAX;
            self.progress.message_sink().show(&format!("{more} more entries could not be stored"));
        }

        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        match end {
            Some(Err(error)) => Err(error),
            Some(Ok(_)) if !interrupted => Ok(ImportOutcome::Done(self.totals())),
            _ => Ok(ImportOutcome::Interrupted(self.totals())),
        }
    }

    /// Returns whether no batch has been sent, in which case there is nothing to resume.
    pub(super) const fn has_sent_nothing(&self) -> bool {
        self.next_sequence == 0 && self.state.offset() == 0
    }

    /// Returns the totals for the prefix of the input that is known to be stored.
    pub(super) fn totals(&self) -> ImportTotals {
        self.state.totals()
    }

    fn amount(&self) -> ProgressAmount {
        ProgressAmount { entries: self.totals().entries, bytes: self.bytes_read }
    }

    fn show_progress(&mut self) {
        let amount = self.amount();
        self.progress.update(amount);
    }

    /// Saves the state, if there is a state file.
    fn save(&self) -> anyhow::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| self.state.save(file))
    }

    fn can_start(&self, batch: &ImportBatch) -> bool {
        // A restore must include the revision from the previous response.
        let needs_revision = self.is_restoring || self.is_restore(batch);
        // Several large values at once could displace each other from the server's memory.
        let is_huge = batch.bytes() > REQUEST_JSON_BYTES_MAX;
        if needs_revision || is_huge {
            return self.in_flight.is_empty();
        }

        let has_free_slot = self.in_flight.len() < IMPORT_SMALL_BATCHES_IN_FLIGHT_MAX;
        let needs_to_wait_for_large =
            is_large(batch) && self.large_in_flight >= IMPORT_BATCHES_IN_FLIGHT_MAX;
        if !has_free_slot || needs_to_wait_for_large {
            return false;
        }

        batch.keys.iter().all(|key| !self.keys.contains(key))
    }

    /// Returns whether a batch restores entries with their metadata. An append never does.
    const fn is_restore(&self, batch: &ImportBatch) -> bool {
        self.state.restores_metadata() && batch.append.is_none()
    }

    fn start(&mut self, batch: Box<ImportBatch>) {
        self.keys.extend(&batch.keys);
        if is_large(&batch) {
            self.large_in_flight += 1;
        }
        self.is_restoring = self.is_restore(&batch);

        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.send(sequence, batch);
    }

    fn send(&mut self, sequence: u64, batch: Box<ImportBatch>) {
        let sender = Arc::clone(&self.sender);
        let skipped_lines = self.state.skipped_lines(&batch.range);
        let plan = batch.append.as_ref().map(|request| self.collections.plan(request));

        self.in_flight.spawn(async move {
            let result = match (&batch.append, plan) {
                (Some(request), Some(plan)) => sender.send_append(&batch, request, plan).await,
                _ => sender.send(&batch, &skipped_lines).await,
            };
            FinishedSend { sequence, batch, result }
        });
    }

    fn on_batch_finished(
        &mut self,
        FinishedSend { sequence, batch, result }: FinishedSend,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<()> {
        if let Ok(sent) = &result {
            self.report_rejections(&batch, sent);
            if sent.needs_resend {
                // Save the rejected lines before sending the batch without them, so that a resumed
                // import leaves out the same lines.
                self.state.skip_lines(&batch.range, sent.rejected.iter().map(|(line, _)| *line));
                self.save()?;
                self.send(sequence, batch);
                return Ok(());
            }
        }

        self.release(&batch);

        match result {
            Ok(sent) => {
                self.record_stored(sequence, batch, &sent);
                self.advance_stored_prefix();
            }
            Err(SendError::Stopped) => {}
            Err(error) => self.record_failure(error, &batch, frontend),
        }
        Ok(())
    }

    /// Reverses the bookkeeping of `start`, so that the batches that wait for this batch can start.
    fn release(&mut self, batch: &ImportBatch) {
        for key in &batch.keys {
            self.keys.remove(key);
        }
        if is_large(batch) {
            self.large_in_flight -= 1;
        }
        self.is_restoring = false;
    }

    /// Stops the import. Keeps only the first failure, because later ones may be a result of the
    /// cancellation that it triggered.
    fn record_failure(&mut self, error: SendError, batch: &ImportBatch, frontend: &dyn Frontend) {
        if self.failure.is_none() {
            self.failure = Some(error.explain(batch, frontend));
            self.sender.stop.cancel();
        }
    }

    /// Reports the items that the server rejected, and skips the rest of a rejected collection.
    fn report_rejections(&mut self, batch: &ImportBatch, sent: &SendResult) {
        for (line, reason) in &sent.rejected {
            let location = format!("{} {line}", batch.unit);
            self.report_invalid(&location, &with_key(reason, batch, *line));
        }

        if !sent.rejected.is_empty()
            && let Some(request) = &batch.append
        {
            self.collections.skip(request);
        }
    }

    fn record_stored(&mut self, sequence: u64, batch: Box<ImportBatch>, sent: &SendResult) {
        if let Some(revision) = self.sender.applied_revision() {
            self.state.applied_revision = revision;
        }

        let rejected_earlier = self.state.skipped_lines(&batch.range).len();
        let rejected = (sent.rejected.len() + rejected_earlier) as u64;
        self.completed_early.insert(sequence, StoredBatch { batch, rejected });
    }

    /// Moves completed batches into the state, up to the first batch that is not stored yet.
    fn advance_stored_prefix(&mut self) {
        while let Some(StoredBatch { batch, rejected }) =
            self.completed_early.remove(&self.first_unstored_sequence)
        {
            self.first_unstored_sequence += 1;
            self.bytes_read = batch.bytes_read;

            // Repeat the updates of `self.collections` on the saved copy, so that a resumed import
            // skips the same collections. `plan` is called only for its side effect: a line that
            // replaces its key starts a new collection, so the key is no longer skipped.
            if let Some(request) = &batch.append {
                self.state.collections.plan(request);
                if rejected > 0 {
                    self.state.collections.skip(request);
                }
            }
            self.state.mark_stored(batch.range, batch.totals, rejected);
        }
    }

    fn report_invalid(&mut self, location: &str, reason: &str) {
        self.invalid_count += 1;
        if self.invalid_count <= IMPORT_ERRORS_SHOWN_MAX {
            self.progress.message_sink().show(&format!("{location}: {reason}"));
        }
    }
}

fn is_large(batch: &ImportBatch) -> bool {
    batch.bytes() > IMPORT_SMALL_BATCH_BYTES_MAX
}
