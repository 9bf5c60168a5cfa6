//! Fetches the pages of a key range and passes them to a writer, while reporting progress and
//! saving checkpoints. It then does the same for the pages of the large collections.
//!
//! The *sink* is the writer's state, which moves to a blocking thread for each write. It *defers*
//! large collections by queuing their keys, and `write_collections` works through that queue. A
//! *busy* key is a collection that changed during every attempt to read it. A busy key goes to the
//! end of the queue, so the export writes all other keys before it fails, and a resumed export
//! tries the busy key again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow};
use kvstore_client::{Backoff, Client, PageQuery, Pages, RawPage};
use kvstore_types::{Key, limits::PAGE_ENTRIES_MAX};
use parking_lot::Mutex;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::Interval,
};

use super::{
    collections::CollectionReader,
    deferred_keys::DeferredItem,
    partial_file::PartialFile,
    salvage::Salvage,
    sink::{CollectionStatus, ExportSink},
    state::ExportCheckpoint,
};
use crate::{
    frontend::{Frontend, ProgressReporter, StopSignals},
    limits::{EXPORT_COLLECTION_ATTEMPTS_MAX, EXPORT_PAGE_BYTES},
    retry::OutageTracker,
};

/// The number of entries in the first page. Its size in bytes determines how many entries the next
/// page requests.
const FIRST_PAGE_ENTRIES: usize = 500;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum interval between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
const WRITER_FAILED: &str = "the writer thread failed";

pub(super) struct PageFetcher<'a> {
    pub(super) client: Client,
    query: PageQuery,
    frontend: &'a dyn Frontend,
    outage: OutageTracker,
    tracker: ProgressTracker,
    signals: Option<Box<dyn StopSignals>>,
    /// Set if unreadable data is skipped.
    pub(super) salvage: Option<Salvage>,
}

/// The outcome of one pass over the range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PassOutcome {
    Complete,
    /// A signal stopped the pass. Every page that was started has been written completely.
    Interrupted,
}

impl<'a> PageFetcher<'a> {
    pub(super) fn new(
        client: Client,
        query: PageQuery,
        frontend: &'a dyn Frontend,
        outage: OutageTracker,
        progress: Box<dyn ProgressReporter>,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        partial_file: Option<Arc<PartialFile>>,
    ) -> Self {
        let query = PageQuery { page_entries_max: Some(FIRST_PAGE_ENTRIES), ..query };
        Self {
            client,
            query,
            frontend,
            outage,
            tracker: ProgressTracker {
                progress,
                checkpoint,
                partial_file,
                save_task: None,
                saved_at: Instant::now(),
                ticks: tokio::time::interval(PROGRESS_INTERVAL),
            },
            signals: None,
            salvage: None,
        }
    }

    pub(super) fn warn(&self, text: &str) {
        self.tracker.progress.message_sink().show(text);
    }

    /// Finishes the progress display and returns the final checkpoint.
    pub(super) async fn end(mut self) -> ExportCheckpoint {
        self.tracker.end().await
    }

    /// Calls `write` for every page, on a blocking thread. No write is in progress when this
    /// function returns.
    pub(super) async fn for_each_page<S: Send + 'static>(
        &mut self,
        sink: S,
        write: fn(S, &RawPage) -> anyhow::Result<S>,
    ) -> anyhow::Result<(S, PassOutcome)> {
        let mut pages = self.client.pages(&self.query).with_redis_names().with_field_ttls();
        let signals = Self::signals(&mut self.signals, self.frontend)?;
        // The sink moves to the writer thread and back for each page. Before the first page, a task
        // that only returns the sink stands in for the previous write.
        let mut writing = spawn_blocking(move || Ok(sink));
        let mut limit = FIRST_PAGE_ENTRIES;
        // When unreadable data is skipped, this query tracks the position instead of `pages`.
        let mut remaining_range = self.query.clone();

        loop {
            // Fetch the next page while the previous one is being written.
            let request = async {
                match &self.salvage {
                    Some(salvage) => Ok(salvage.next_page(&mut remaining_range, limit).await?),
                    None => next_page(&mut pages, &self.outage).await,
                }
            };
            let fetched = self.tracker.run(signals, request).await;
            let sink: S = writing.await.context(WRITER_FAILED)??;

            let page = match fetched? {
                RequestOutcome::Finished(Some(page)) => page,
                RequestOutcome::Finished(None) => return Ok((sink, PassOutcome::Complete)),
                RequestOutcome::Interrupted => return Ok((sink, PassOutcome::Interrupted)),
            };

            limit = next_page_limit(limit, &page);
            pages.limit(limit);
            writing = spawn_blocking(move || write(sink, &page));
        }
    }

    /// Writes the collections that the sink has deferred.
    pub(super) async fn write_collections(
        &mut self,
        mut sink: ExportSink,
    ) -> anyhow::Result<(ExportSink, PassOutcome)> {
        // Register the signals now, in case a resumed export has skipped all earlier passes.
        Self::signals(&mut self.signals, self.frontend)?;
        // The collections that changed during every attempt to read them.
        let mut busy_keys = Vec::new();

        while let Some(deferred) = sink.next_deferred()? {
            let outcome;
            (sink, outcome) = match deferred {
                DeferredItem::Lines(lines) => self.write_deferred_lines(sink, lines).await?,
                DeferredItem::Key(key) => {
                    ensure_other_keys_remain(&busy_keys, &key)?;
                    self.write_collection(sink, key, &mut busy_keys).await?
                }
            };
            if outcome == PassOutcome::Interrupted {
                return Ok((sink, outcome));
            }
        }

        Ok((sink, PassOutcome::Complete))
    }

    /// Writes lines that need no further requests, unless a signal has arrived.
    async fn write_deferred_lines(
        &mut self,
        sink: ExportSink,
        lines: Vec<u8>,
    ) -> anyhow::Result<(ExportSink, PassOutcome)> {
        // Writing must not be interrupted, so look for a signal before it starts. Signals are only
        // noticed during a request, so a brief pause stands in for one.
        let signals = Self::signals(&mut self.signals, self.frontend)?;
        let pause = async {
            tokio::task::yield_now().await;
            Ok(())
        };
        if let RequestOutcome::Interrupted = self.tracker.run(signals, pause).await? {
            return Ok((sink, PassOutcome::Interrupted));
        }

        let writing = spawn_blocking(move || sink.write_deferred_lines(lines));
        let sink = writing.await.context(WRITER_FAILED)??;
        Ok((sink, PassOutcome::Complete))
    }

    /// Reads and writes one collection, page by page. If the collection keeps changing, defers its
    /// key again and adds the key to `busy_keys`.
    async fn write_collection(
        &mut self,
        mut sink: ExportSink,
        key: Key,
        busy_keys: &mut Vec<Key>,
    ) -> anyhow::Result<(ExportSink, PassOutcome)> {
        let signals = Self::signals(&mut self.signals, self.frontend)?;
        let mut reader = CollectionReader::new(
            &self.client,
            &self.outage,
            key.clone(),
            sink.format(),
            self.salvage.as_ref(),
        );

        let mut status = CollectionStatus::Unfinished;
        while status == CollectionStatus::Unfinished {
            let fetched = self.tracker.run(signals, reader.next()).await?;
            let RequestOutcome::Finished(lines) = fetched else {
                return Ok((sink, PassOutcome::Interrupted));
            };
            status = lines.status;

            // Defer the key before the write below moves the checkpoint past it.
            if reader.has_given_up() {
                sink.defer_again(&key)?;
                busy_keys.push(key.clone());
            }

            let writing = spawn_blocking(move || sink.write_collection(lines));
            sink = writing.await.context(WRITER_FAILED)??;
        }

        Ok((sink, PassOutcome::Complete))
    }

    /// Registers the signals on first use. All passes share them, so that a signal between two
    /// passes is not lost.
    fn signals<'s>(
        slot: &'s mut Option<Box<dyn StopSignals>>,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<&'s mut dyn StopSignals> {
        let signals = match slot.take() {
            Some(signals) => signals,
            None => frontend.register_signals().context("failed to register signal handlers")?,
        };
        Ok(&mut **slot.insert(signals))
    }
}

/// How a request that a signal can cancel has ended.
enum RequestOutcome<T> {
    Finished(T),
    Interrupted,
}

/// Displays the progress of an export and saves checkpoints periodically.
struct ProgressTracker {
    progress: Box<dyn ProgressReporter>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    partial_file: Option<Arc<PartialFile>>,
    /// The background task that is saving a checkpoint, if any.
    save_task: Option<JoinHandle<anyhow::Result<()>>>,
    saved_at: Instant,
    ticks: Interval,
}

impl ProgressTracker {
    /// Tracks the progress until `request` finishes or a signal arrives.
    async fn run<T>(
        &mut self,
        signals: &mut dyn StopSignals,
        request: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<RequestOutcome<T>> {
        tokio::pin!(request);
        loop {
            tokio::select! {
                response = &mut request => return response.map(RequestOutcome::Finished),
                () = signals.next() => return Ok(RequestOutcome::Interrupted),
                _ = self.ticks.tick() => self.tick().await?,
            }
        }
    }

    async fn tick(&mut self) -> anyhow::Result<()> {
        let checkpoint = self.checkpoint.lock().clone();
        self.progress.update(checkpoint.amount());

        let Some(partial_file) = self.partial_file.clone() else { return Ok(()) };
        let is_due = self.saved_at.elapsed() >= CHECKPOINT_INTERVAL;
        let is_saving = self.save_task.as_ref().is_some_and(|save_task| !save_task.is_finished());
        if !is_due || is_saving {
            return Ok(());
        }

        // The previous save has finished, so this only collects its error.
        self.wait_for_save().await?;
        self.saved_at = Instant::now();
        self.save_task = Some(spawn_blocking(move || partial_file.save_checkpoint(&checkpoint)));
        Ok(())
    }

    /// Waits for the pending checkpoint to be saved.
    async fn wait_for_save(&mut self) -> anyhow::Result<()> {
        let Some(save_task) = self.save_task.take() else { return Ok(()) };
        save_task.await.context("the thread that saves the export state failed")?
    }

    /// Finishes the progress display and returns the final checkpoint.
    async fn end(&mut self) -> ExportCheckpoint {
        // Ignore a failed checkpoint, because the caller saves another one if the export is
        // incomplete.
        let _ = self.wait_for_save().await;
        let checkpoint: ExportCheckpoint = self.checkpoint.lock().clone();
        self.progress.end(checkpoint.amount());
        checkpoint
    }
}

/// Scales the number of entries that `page` was requested with, so that the next page has about
/// [`EXPORT_PAGE_BYTES`].
fn next_page_limit(limit: usize, page: &RawPage) -> usize {
    let scaled = limit.saturating_mul(EXPORT_PAGE_BYTES) / page.bytes().max(1);
    scaled.clamp(1, PAGE_ENTRIES_MAX)
}

/// Fails if only busy keys are left to export. A busy key is queued again after all other keys, so
/// that is the case when `next_key` is the first busy key.
fn ensure_other_keys_remain(busy_keys: &[Key], next_key: &Key) -> anyhow::Result<()> {
    if busy_keys.first() == Some(next_key) {
        return Err(busy_keys_error(busy_keys));
    }
    Ok(())
}

fn busy_keys_error(keys: &[Key]) -> anyhow::Error {
    let names: Vec<_> = keys.iter().map(|key| format!("{key:?}")).collect();
    anyhow!(
        "{} changed during each of {EXPORT_COLLECTION_ATTEMPTS_MAX} attempts and could not be \
         exported, but all other keys were; pause the programs that write there, or use \
         `kvstore backup`",
        names.join(", ")
    )
}

/// Fetches the next page, retrying while the server is unavailable.
async fn next_page(pages: &mut Pages, outage: &OutageTracker) -> anyhow::Result<Option<RawPage>> {
    let mut backoff = Backoff::default();
    loop {
        match pages.next_raw().await {
            Ok(page) => {
                outage.record_success();
                return Ok(page);
            }
            Err(error) => match outage.retry_delay(&error, &mut backoff) {
                Some(wait) => tokio::time::sleep(wait).await,
                None => return Err(error.into()),
            },
        }
    }
}
