//! The main loop of an import. It receives batches from the reader thread, sends several of them
//! concurrently, and records which of them are stored.
//!
//! After a failure or a signal, no further batch starts, but those in flight may finish. A second
//! signal ends the import at once. An import that follows a Redis server takes one more signal before
//! those, which asks for its last pass.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, anyhow};
use kvstore_client::Client;
use kvstore_types::Timestamp;
use tokio::{
    sync::{mpsc::Receiver, oneshot},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{
    append::send_append,
    conditional_append::send_conditional_append,
    error::SendError,
    in_flight::InFlightBatches,
    items::send_batch,
    libraries::send_libraries,
    receipts::Receipts,
    rejection::{RejectedLine, with_key},
    retrying::{RetryingSender, SendResult},
    stored_prefix::StoredPrefix,
};
use crate::{
    frontend::{Frontend, ProgressReporter},
    import::{
        batch::{ImportBatch, OnInvalid, ReaderMessage},
        state::{ImportState, ImportTotals, skipped_collections::SkippedCollections},
    },
    limits::IMPORT_ERRORS_SHOWN_MAX,
    resume_file::ResumeFile,
    retry::OutageTracker,
};

/// The interval at which progress is displayed and the state is saved.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

const LAST_PASS: &str = "making the last pass; to abort it, press Ctrl-C again";

/// The outcome of an import that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportOutcome {
    Done(ImportTotals),
    /// A signal stopped the import.
    Interrupted(ImportTotals),
}

/// The means to send requests to the server.
pub(crate) struct ServerLink {
    pub(crate) client: Client,
    pub(crate) outage: OutageTracker,
    /// Set if the writes are conditional.
    pub(crate) receipts: Option<Arc<Receipts>>,
}

/// Sends the batches of an import and tracks which of them are stored.
pub(crate) struct BatchSender {
    sender: Arc<RetryingSender>,
    stored: StoredPrefix,
    progress: Box<dyn ProgressReporter>,
    tasks: JoinSet<FinishedSend>,
    in_flight: InFlightBatches,
    reader: ReaderState,
    /// The collections whose remaining lines are skipped because the server rejected one line.
    /// Unlike the copy in `stored`, this covers every batch that has been started.
    collections: SkippedCollections,
    /// The sequence number of the next batch to start.
    next_sequence: u64,
    invalid_count: u64,
    /// The first failure of a batch.
    failure: Option<anyhow::Error>,
    is_interrupted: bool,
}

/// What the reader thread has delivered last.
enum ReaderState {
    /// The next message can be received.
    Reading,
    /// This batch waits until it can be started.
    BatchWaiting(Box<ImportBatch>),
    /// The reader waits for this reply until no batch is in flight.
    AtBarrier(oneshot::Sender<()>),
    /// The reader has finished, and all of its batches have been started.
    Ended(anyhow::Result<ImportTotals>),
}

/// The result of a task that sent a batch.
struct FinishedSend {
    sequence: u64,
    batch: Box<ImportBatch>,
    result: Result<SendResult, SendError>,
}

impl BatchSender {
    pub(crate) fn new(
        ServerLink { client, outage, receipts }: ServerLink,
        on_invalid: OnInvalid,
        state: ImportState,
        file: Option<ResumeFile>,
        server_time: Timestamp,
        progress: Box<dyn ProgressReporter>,
    ) -> Self {
        let restores_metadata = state.restores_metadata();
        let sender = RetryingSender::new(
            client.for_bulk_writes(),
            outage,
            on_invalid,
            state.idempotency_prefix.clone(),
            restores_metadata.then_some(state.applied_revision),
            receipts,
        );

        Self {
            sender: Arc::new(sender),
            collections: state.collections.clone(),
            stored: StoredPrefix::new(state, file, server_time),
            progress,
            tasks: JoinSet::new(),
            in_flight: InFlightBatches::new(restores_metadata),
            reader: ReaderState::Reading,
            next_sequence: 0,
            invalid_count: 0,
            failure: None,
            is_interrupted: false,
        }
    }

    /// Runs until the entire source is stored, a signal arrives, or an error occurs. If there is a
    /// `finish` token, the first signal only cancels that.
    pub(crate) async fn run(
        &mut self,
        mut source: Receiver<ReaderMessage>,
        mut finish: Option<CancellationToken>,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<ImportOutcome> {
        self.stored.save()?;
        let mut signals =
            frontend.register_signals().context("failed to register signal handlers")?;
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);

        loop {
            let is_stopping = self.is_interrupted || self.failure.is_some();
            if !is_stopping {
                self.start_waiting_batch();
            }

            let has_started_all = matches!(self.reader, ReaderState::Ended(_));
            if self.tasks.is_empty() && (is_stopping || has_started_all) {
                break;
            }

            let can_receive = !is_stopping && matches!(self.reader, ReaderState::Reading);
            tokio::select! {
                biased;
                _ = signals.next() => {
                    if let Some(finish) = finish.take() {
                        finish.cancel();
                        self.progress.message_sink().show(LAST_PASS);
                        continue;
                    }

                    // Cancel the requests that are waiting to retry an unavailable server.
                    self.sender.stop.cancel();
                    if self.is_interrupted {
                        break;
                    }
                    self.is_interrupted = true;
                }
                Some(done) = self.tasks.join_next() => self.on_batch_finished(done?, frontend)?,
                message = source.recv(), if can_receive => self.on_message(message),
                _ = ticks.tick() => {
                    self.progress.update(self.stored.amount());
                    self.stored.save()?;
                }
            }
        }

        self.finish()
    }

    fn start_waiting_batch(&mut self) {
        let window = self.sender.client.write_window();
        match self.take_reader_state() {
            ReaderState::BatchWaiting(batch)
                if self.in_flight.can_start(&batch, window) && self.stored.has_room() =>
            {
                self.stored.start_batch();
                self.in_flight.add(&batch);
                let sequence = self.next_sequence;
                self.next_sequence += 1;
                self.send(sequence, batch);
            }
            ReaderState::AtBarrier(reply) if self.tasks.is_empty() => {
                // The reader thread only drops its end if it has panicked, which closes the queue too.
                let _ = reply.send(());
            }
            unchanged => self.reader = unchanged,
        }
    }

    const fn take_reader_state(&mut self) -> ReaderState {
        std::mem::replace(&mut self.reader, ReaderState::Reading)
    }

    fn send(&mut self, sequence: u64, batch: Box<ImportBatch>) {
        let sender = Arc::clone(&self.sender);
        let skipped_lines = self.stored.state.skipped_lines(&batch.range);
        // `plan` also records the line in `collections`.
        let plan = batch.append.as_ref().map(|request| self.collections.plan(request));

        self.tasks.spawn(async move {
            let result = match (&batch.append, plan) {
                (Some(request), _) if let Some(receipts) = &sender.receipts => {
                    send_conditional_append(&sender, receipts, &batch, request).await
                }
                (Some(request), Some(plan)) => send_append(&sender, &batch, request, plan).await,
                _ if !batch.libraries.is_empty() => send_libraries(&sender, &batch).await,
                _ => send_batch(&sender, &batch, &skipped_lines).await,
            };
            FinishedSend { sequence, batch, result }
        });
    }

    /// Handles a message from the reader thread. `None` means that the channel was closed.
    fn on_message(&mut self, message: Option<ReaderMessage>) {
        match message {
            Some(ReaderMessage::ImportBatch(batch)) => {
                self.reader = ReaderState::BatchWaiting(batch)
            }
            Some(ReaderMessage::Invalid { location, reason }) => {
                self.report_invalid(&location, &reason);
            }
            Some(ReaderMessage::Note(text)) => self.progress.message_sink().show(&text),
            Some(ReaderMessage::Barrier(reply)) => self.reader = ReaderState::AtBarrier(reply),
            Some(ReaderMessage::End(result)) => self.reader = ReaderState::Ended(result),
            None => {
                let error = anyhow!("the thread that reads the input exited unexpectedly");
                self.reader = ReaderState::Ended(Err(error));
            }
        }
    }

    fn on_batch_finished(
        &mut self,
        FinishedSend { sequence, batch, result }: FinishedSend,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<()> {
        let sent = match result {
            Ok(sent) => sent,
            Err(error) => {
                self.in_flight.remove(&batch);
                self.record_failure(error, &batch, frontend);
                return Ok(());
            }
        };
        self.report_rejections(&batch, &sent);

        if sent.needs_resend {
            // Save the rejected lines before sending the batch without them, so that a resumed
            // import leaves out the same lines.
            let lines = sent.rejected.iter().map(|rejected| rejected.line);
            self.stored.state.skip_lines(&batch.range, lines);
            self.stored.save()?;
            self.send(sequence, batch);
            return Ok(());
        }

        self.in_flight.remove(&batch);
        if let Some(revision) = self.sender.applied_revision() {
            self.stored.state.applied_revision = revision;
        }
        self.stored.add(sequence, batch, sent.rejected.len());
        Ok(())
    }

    /// Stops the import. Keeps only the first failure, because later ones may be a result of the
    /// cancellation that it triggered.
    fn record_failure(&mut self, error: SendError, batch: &ImportBatch, frontend: &dyn Frontend) {
        let was_cancelled = matches!(error, SendError::Stopped);
        if self.failure.is_none() && !was_cancelled {
            self.failure = Some(error.explain(batch, frontend));
            self.sender.stop.cancel();
        }
    }

    /// Reports the items that the server rejected, and skips the rest of a rejected collection.
    fn report_rejections(&mut self, batch: &ImportBatch, sent: &SendResult) {
        for RejectedLine { line, reason } in &sent.rejected {
            let location = format!("{} {line}", batch.unit);
            self.report_invalid(&location, &with_key(reason, batch, *line));
        }

        if !sent.rejected.is_empty()
            && let Some(request) = &batch.append
        {
            self.collections.skip(request);
        }
    }

    fn report_invalid(&mut self, location: &str, reason: &str) {
        self.invalid_count += 1;
        if self.invalid_count <= IMPORT_ERRORS_SHOWN_MAX {
            self.progress.message_sink().show(&format!("{location}: {reason}"));
        }
    }

    fn finish(&mut self) -> anyhow::Result<ImportOutcome> {
        self.progress.end(self.stored.amount());
        self.stored.save_last()?;

        if self.invalid_count > IMPORT_ERRORS_SHOWN_MAX {
            let more = self.invalid_count - IMPORT_ERRORS_SHOWN_MAX;
            self.progress.message_sink().show(&format!("{more} more entries could not be stored"));
        }

        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        match self.take_reader_state() {
            ReaderState::Ended(Err(error)) => Err(error),
            ReaderState::Ended(Ok(_)) if !self.is_interrupted => {
                Ok(ImportOutcome::Done(self.totals()))
            }
            _ => Ok(ImportOutcome::Interrupted(self.totals())),
        }
    }

    /// Returns whether no batch has been sent, in which case there is nothing to resume.
    pub(crate) const fn has_sent_nothing(&self) -> bool {
        self.next_sequence == 0 && self.stored.state.offset() == 0
    }

    /// Returns the totals for the prefix of the input that is known to be stored.
    pub(crate) fn totals(&self) -> ImportTotals {
        self.stored.state.totals()
    }
}
