//! `kvstore export`: writes a range of keys as NDJSON, CSV or Redis commands, keeping at most
//! two pages in memory. It reads the range in one of two ways:
//!
//! - By default, it receives one [`snapshot`] of the range in a single response.
//! - With `--allow-changes` or `--skip-unreadable`, it sends a request for each page, and saves its
//!   progress in a checkpoint, so that it can be resumed.
//!
//! The second way takes up to four passes:
//!
//! 1. With `--columns`, it lists the range to collect the field names for the CSV header.
//! 2. It lists the range and writes the entries, but *defers* each large collection by saving its
//!    key in a queue.
//! 3. It reads and writes the deferred collections. They come last because an import loads them
//!    with appends, after which the server can no longer restore entries with their metadata.
//! 4. If the range is the whole store, it writes the libraries of Redis functions, which come last
//!    for the same reason.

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
mod snapshot;
mod state;
mod target;

use std::sync::Arc;

use anyhow::Context;
use kvstore_client::{Client, RawPage};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use self::{
    chunk::UnresumableError,
    collection_pass::write_collections,
    columns::ExportColumns,
    deferred_keys::DeferredKeys,
    library_pass::write_libraries,
    monitor::ExportMonitor,
    page_item::PageOrigin,
    paging::{PageFetcher, WRITER_FAILED},
    partial_file::PartialFile,
    salvage::Salvage,
    sink::ExportSink,
    snapshot::SnapshotExport,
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
        let messages = progress.message_sink();
        let monitor =
            ExportMonitor::new(frontend, progress, Arc::clone(&checkpoint), partial_file.clone());
        let mut fetcher = PageFetcher { client, query, outage, monitor, salvage };

        let file = partial_file.as_deref();
        let result = if self.reads_snapshot() {
            let export = SnapshotExport { options: self, target, checkpoint, partial_file: file };
            export.run(&mut fetcher, &*messages).await
        } else {
            self.write_pages(&mut fetcher, target, checkpoint, file).await
        };

        let is_unresumable = result.as_ref().is_err_and(anyhow::Error::is::<UnresumableError>);
        let checkpoint = fetcher.monitor.end().await;
        Ok((
            result,
            ExportOutput {
                checkpoint,
                partial_file,
                is_unresumable,
                is_snapshot: self.reads_snapshot(),
            },
        ))
    }

    /// Writes the range with a request for each page.
    async fn write_pages(
        &self,
        fetcher: &mut PageFetcher<'_>,
        target: ExportTarget,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        partial_file: Option<&PartialFile>,
    ) -> anyhow::Result<PassOutcome> {
        // The header precedes all rows, so the columns need a separate pass.
        let needs_column_pass = self.columns && checkpoint.lock().columns.is_none();
        if needs_column_pass {
            let (columns, outcome) =
                fetcher.for_each_page(ExportColumns::default(), ExportColumns::add_page).await?;
            if outcome == PassOutcome::Interrupted {
                return Ok(outcome);
            }
            checkpoint.lock().columns = Some(columns.names().to_vec());
        }

        let start = checkpoint.lock().clone();
        let sink = ExportSink::new(
            ChunkWriter::new(target, self.compression()),
            self.output_format(start.columns.clone()),
            Arc::clone(&checkpoint),
            DeferredKeys::durable(partial_file.map(PartialFile::deferred_keys_path)),
        );

        let (sink, outcome) = self.run_passes(fetcher, sink, &start).await?;
        spawn_blocking(move || sink.finish()).await.context(WRITER_FAILED)??;
        Ok(outcome)
    }

    /// Runs the passes that write the output, from the checkpoint `start`.
    async fn run_passes(
        &self,
        fetcher: &mut PageFetcher<'_>,
        mut sink: ExportSink,
        start: &ExportCheckpoint,
    ) -> anyhow::Result<(ExportSink, PassOutcome)> {
        // Ordinary entries must precede the collections. If a resumed export has already written a
        // collection or a library, do not list the range again, because it may contain new keys.
        let has_written_collections = start.deferred_next > 0;
        let mut outcome = PassOutcome::Complete;
        if !has_written_collections && !start.has_written_libraries {
            let write_page = |(sink, client): (ExportSink, Client), page: &RawPage| {
                Ok((sink.write_page(page, PageOrigin::Listing(&client))?, client))
            };
            let writer = (sink, fetcher.client.clone());
            ((sink, _), outcome) = fetcher.for_each_page(writer, write_page).await?;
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
        if outcome == PassOutcome::Complete && self.is_whole_store() && !start.has_written_libraries
        {
            (sink, outcome) = write_libraries(fetcher, sink).await?;
        }
        Ok((sink, outcome))
    }
}
