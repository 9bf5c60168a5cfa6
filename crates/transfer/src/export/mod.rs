//! `kvstore export`: writes a range of keys as NDJSON, CSV or Redis commands, keeping at most
//! two pages in memory. An export runs up to four passes:
//!
//! 1. With `--columns`, it lists the range to collect the field names for the CSV header.
//! 2. It lists the range and writes the entries, but *defers* each large collection by saving its
//!    key in a queue.
//! 3. It reads and writes the deferred collections. They come last because an import loads them
//!    with appends, after which the server can no longer restore entries with their metadata.
//! 4. If the range is the whole store, it writes the libraries of Redis functions, which come last
//!    for the same reason.
//!
//! The progress is saved in a checkpoint, so that an interrupted export can be resumed.

mod chunk;
mod collection_lines;
mod collection_pass;
mod collections;
mod columns;
mod csv_layout;
mod deferred_keys;
mod destination;
mod entry_format;
mod guard_column;
mod initial_state;
mod library_pass;
mod line;
mod listed_form;
mod monitor;
mod options;
mod output;
mod page_item;
mod paging;
mod partial_file;
mod redis_commands;
mod salvage;
mod sink;
mod state;
mod target;

use std::sync::Arc;

use anyhow::Context;
use kvstore_client::Client;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use self::{
    chunk::UnresumableError,
    collection_pass::write_collections,
    columns::ExportColumns,
    deferred_keys::DeferredKeys,
    library_pass::write_libraries,
    monitor::ExportMonitor,
    paging::PageFetcher,
    partial_file::PartialFile,
    salvage::Salvage,
    sink::ExportSink,
    state::ExportCheckpoint,
    target::{ChunkWriter, ExportTarget},
};
pub use self::{
    destination::ExportDestination,
    options::{ExportFormat, ExportOptions},
    output::ExportOutput,
    paging::PassOutcome,
};
use crate::{amount::ProgressTotal, frontend::Frontend, retry::OutageTracker};

impl ExportOptions {
    /// Writes the range to the destination. The caller must then complete or abandon the output
    /// through the returned [`ExportOutput`].
    ///
    /// # Errors
    /// Fails if the saved state is invalid. Later failures are returned in the inner result, and a
    /// failed request is a plain [`kvstore_client::ClientError`].
    pub async fn run(
        &self,
        destination: ExportDestination,
        client: Client,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<(anyhow::Result<PassOutcome>, ExportOutput)> {
        let ExportDestination { target, partial_file, checkpoint } = destination;
        let query = self.page_query(checkpoint.resume_key()?);
        let progress = frontend.start_progress(ProgressTotal::Unknown, checkpoint.amount());
        let checkpoint = Arc::new(Mutex::new(checkpoint));
        let partial_file = partial_file.map(Arc::new);

        let (outage, client) = OutageTracker::new(client, self.retry_for, progress.message_sink());
        let mut salvage = None;
        if self.skip_unreadable {
            salvage = Some(Salvage::new(
                client.clone(),
                outage.clone(),
                progress.message_sink(),
                Arc::clone(&checkpoint),
                self.format,
            ));
        }
        let monitor =
            ExportMonitor::new(frontend, progress, Arc::clone(&checkpoint), partial_file.clone());
        let mut fetcher = PageFetcher { client, query, outage, monitor, salvage };

        let deferred_keys =
            DeferredKeys::new(partial_file.as_deref().map(PartialFile::deferred_keys_path));
        let result = self.run_passes(&mut fetcher, target, checkpoint, deferred_keys).await;

        let is_unresumable = result.as_ref().is_err_and(anyhow::Error::is::<UnresumableError>);
        let checkpoint = fetcher.monitor.end().await;
        Ok((result, ExportOutput { checkpoint, partial_file, is_unresumable }))
    }

    async fn run_passes(
        &self,
        fetcher: &mut PageFetcher<'_>,
        target: ExportTarget,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        deferred_keys: DeferredKeys,
    ) -> anyhow::Result<PassOutcome> {
        // The header precedes all rows, so the columns need a pass of their own.
        let needs_column_pass = self.columns && checkpoint.lock().columns.is_none();
        if needs_column_pass {
            let (columns, outcome) =
                fetcher.for_each_page(ExportColumns::default(), ExportColumns::add_page).await?;
            if outcome == PassOutcome::Interrupted {
                return Ok(outcome);
            }
            checkpoint.lock().columns = Some(columns.names().to_vec());
        }

        let output_format = self.output_format(checkpoint.lock().columns.clone());
        let has_written_collections = checkpoint.lock().deferred_next > 0;
        let has_written_libraries = checkpoint.lock().has_written_libraries;
        let mut sink = ExportSink::new(
            fetcher.client.clone(),
            ChunkWriter::new(target, self.compression()),
            output_format,
            checkpoint,
            deferred_keys,
        );

        // Ordinary entries must precede the collections. If a resumed export has already written a
        // collection or a library, do not list the range again, because it may contain new keys.
        let mut outcome = PassOutcome::Complete;
        if !has_written_collections && !has_written_libraries {
            (sink, outcome) = fetcher.for_each_page(sink, ExportSink::write_page).await?;
        }

        // A large hash that was unreadable as one value may still have readable fields, so it is
        // exported with the collections.
        if let Some(salvage) = &fetcher.salvage {
            for key in salvage.take_unreadable_hashes() {
                sink.defer_key(&key)?;
            }
        }
        if outcome == PassOutcome::Complete {
            (sink, outcome) = write_collections(fetcher, sink).await?;
        }
        if outcome == PassOutcome::Complete && self.is_whole_store() && !has_written_libraries {
            (sink, outcome) = write_libraries(fetcher, sink).await?;
        }

        for warning in sink.warnings() {
            fetcher.monitor.warn(&warning);
        }
        spawn_blocking(move || sink.finish()).await.context("the writer thread failed")??;
        Ok(outcome)
    }
}
