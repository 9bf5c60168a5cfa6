//! `kvstore export`: writes a range of keys as NDJSON, CSV or Redis commands, keeping at most
//! two pages in memory.
//!
//! The next page is fetched while a separate thread writes the current one (`sink.rs`). An export
//! to a file first goes to a partial file (`partial_file.rs`), and its progress is saved in a state
//! file (`state.rs`), so that an interrupted export can be resumed.
//!
//! Large collections are written after all other entries (`collections.rs`). This order matters
//! because an import loads large collections with append requests. After the first append, the
//! server can no longer restore entries with their metadata.
//!
//! An export runs up to three passes:
//!
//! 1. With `--columns`, it lists the range to collect the field names for the CSV header.
//! 2. It lists the range and writes the entries, but *defers* each large collection by saving its
//!    key in a queue.
//! 3. It reads and writes the deferred collections.

mod collections;
mod columns;
mod csv_layout;
mod deferred_keys;
mod entry_format;
mod line;
mod page_item;
mod paging;
mod partial_file;
mod redis_commands;
mod salvage;
mod sink;
mod state;

use std::{
    fs::{self, OpenOptions},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use kvstore_client::{Client, PageQuery};
use kvstore_types::Key;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

pub use self::paging::PassOutcome;
use self::{
    columns::ExportColumns,
    csv_layout::CsvLayout,
    deferred_keys::DeferredKeys,
    entry_format::ExportEntryFormat,
    paging::PageFetcher,
    partial_file::{PartialFile, StartMode, StartedFile},
    salvage::Salvage,
    sink::{ExportSink, ExportTarget, UnresumableError},
    state::{ExportCheckpoint, ExportPlan},
};
use crate::{
    amount::ProgressTotal, compression::Compression, files::is_redis_url, frontend::Frontend,
    retry::OutageTracker, table::CsvDialect,
};

/// The options of an export. Call [`ExportOptions::validate`], [`ExportOptions::open_destination`]
/// and [`ExportOptions::run`] in that order.
#[derive(Debug)]
pub struct ExportOptions {
    /// The output file. `None` or `-` selects standard output.
    pub file: Option<PathBuf>,
    pub prefix: Option<String>,
    /// The first key of the range, inclusive.
    pub start: Option<Key>,
    /// The last key of the range, inclusive.
    pub end: Option<Key>,
    pub format: ExportFormat,
    /// Writes one CSV column for each member of the JSON documents.
    pub columns: bool,
    pub dialect: CsvDialect,
    /// Starts a CSV file with a byte order mark.
    pub bom: bool,
    /// Removes line breaks from JSON documents instead of encoding them as base64.
    pub compact: bool,
    /// Includes versions, revisions and timestamps.
    pub with_metadata: bool,
    /// Leaves out the data that the server cannot read, and reports it.
    pub skip_unreadable: bool,
    /// Continues an interrupted export to the same file.
    pub resume: bool,
    /// Replaces an existing file.
    pub force: bool,
    /// Reads the range without writing anything.
    pub dry_run: bool,
    /// How long to keep retrying while the server is unavailable.
    pub retry_for: Duration,
}

/// The format of an export's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportFormat {
    Ndjson,
    Csv,
    Resp,
}

impl ExportOptions {
    /// Checks that the options are compatible with the format.
    ///
    /// # Errors
    /// Fails if an option does not apply to the format.
    pub fn validate(&self) -> anyhow::Result<()> {
        ensure!(
            !self.file.as_deref().is_some_and(is_redis_url),
            "the output is a Redis URL instead of a file; export with --format resp, and load the \
             result with `redis-cli --pipe`"
        );

        let has_csv_option = self.columns || self.bom || self.dialect != CsvDialect::default();
        ensure!(
            self.format == ExportFormat::Csv || !has_csv_option,
            "--columns, --delimiter, --decimal and --bom require --format csv"
        );

        ensure!(
            self.format == ExportFormat::Ndjson || !self.compact,
            "--compact only applies to NDJSON; the other formats contain documents unchanged"
        );
        Ok(())
    }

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
        let salvage = self.skip_unreadable.then(|| {
            let messages = progress.message_sink();
            let format_has_collections = self.format != ExportFormat::Csv;
            Salvage::new(
                client.clone(),
                outage.clone(),
                messages,
                Arc::clone(&checkpoint),
                format_has_collections,
            )
        });

        let mut fetcher = PageFetcher::new(
            client,
            query,
            frontend,
            outage,
            progress,
            Arc::clone(&checkpoint),
            partial_file.clone(),
        );
        fetcher.salvage = salvage;

        let deferred_keys =
            DeferredKeys::new(partial_file.as_deref().map(PartialFile::deferred_keys_path));
        let result = self.write(&mut fetcher, target, checkpoint, deferred_keys).await;

        let is_unresumable = result.as_ref().is_err_and(anyhow::Error::is::<UnresumableError>);
        let checkpoint = fetcher.end().await;
        Ok((result, ExportOutput { checkpoint, partial_file, is_unresumable }))
    }

    fn page_query(&self, after: Option<Key>) -> PageQuery {
        PageQuery {
            start: self.start.clone(),
            end: self.end.clone(),
            after,
            prefix: self.prefix.clone(),
            ..PageQuery::default()
        }
    }

    async fn write(
        &self,
        fetcher: &mut PageFetcher<'_>,
        target: ExportTarget,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        deferred_keys: DeferredKeys,
    ) -> anyhow::Result<PassOutcome> {
        // The header precedes all rows, so the columns need a pass of their own.
        if self.columns && checkpoint.lock().columns.is_none() {
            let (columns, outcome) =
                fetcher.for_each_page(ExportColumns::default(), ExportColumns::add_page).await?;
            if outcome == PassOutcome::Interrupted {
                return Ok(outcome);
            }
            checkpoint.lock().columns = Some(columns.names().to_vec());
        }

        let output_format = self.output_format(checkpoint.lock().columns.clone());
        let has_written_collections = checkpoint.lock().deferred_next > 0;
        let mut sink = ExportSink::new(
            fetcher.client.clone(),
            target,
            self.compression(),
            output_format,
            checkpoint,
            deferred_keys,
        );

        // Ordinary entries must precede the collections. If a resumed export has already written a
        // collection, do not list the range again, because it may contain new keys.
        let mut outcome = PassOutcome::Complete;
        if !has_written_collections {
            (sink, outcome) = fetcher.for_each_page(sink, ExportSink::write).await?;
        }

        // A large hash that was unreadable as one value may still have readable fields, so it is
        // exported with the collections.
        if let Some(salvage) = &fetcher.salvage {
            for key in salvage.take_unreadable_hashes() {
                sink.defer_again(&key)?;
            }
        }
        if outcome == PassOutcome::Complete {
            (sink, outcome) = fetcher.write_collections(sink).await?;
        }

        for warning in sink.warnings() {
            fetcher.warn(&warning);
        }
        spawn_blocking(move || sink.finish()).await.context("the writer thread failed")??;
        Ok(outcome)
    }

    fn output_format(&self, columns: Option<Vec<String>>) -> ExportEntryFormat {
        let delimiter = self.dialect.delimiter.unwrap_or(b',');
        match self.format {
            ExportFormat::Csv => ExportEntryFormat::Csv(CsvLayout {
                delimiter,
                decimal: self.dialect.decimal(delimiter),
                // A semicolon is the delimiter for Excel with decimal commas, and Excel needs the
                // byte order mark to recognize UTF-8.
                has_bom: self.bom || delimiter == b';',
                columns: columns.map(ExportColumns::from_names),
            }),
            ExportFormat::Resp => ExportEntryFormat::Resp(Mutex::default()),
            ExportFormat::Ndjson => self.ndjson_format(),
        }
    }

    const fn ndjson_format(&self) -> ExportEntryFormat {
        if self.with_metadata {
            ExportEntryFormat::WithMetadata
        } else if self.compact {
            ExportEntryFormat::CompactValues
        } else {
            ExportEntryFormat::Values
        }
    }

    /// Returns the formatting options, which must be the same when an export is resumed.
    fn layout_flags(&self) -> String {
        let flags = [
            (self.columns, " --columns"),
            (self.bom, " --bom"),
            (self.compact, " --compact"),
            (self.format == ExportFormat::Resp, " --format resp"),
        ];
        let mut layout: String =
            flags.into_iter().filter_map(|(is_given, flag)| is_given.then_some(flag)).collect();

        if let Some(delimiter) = self.dialect.delimiter {
            layout.push_str(&format!(" --delimiter {:?}", char::from(delimiter)));
        }
        if let Some(decimal) = self.dialect.decimal {
            layout.push_str(&format!(" --decimal {}", decimal.as_str()));
        }
        layout
    }

    /// Returns whether the output is standard output.
    pub fn to_stdout(&self) -> bool {
        self.file.as_ref().is_none_or(|file| file.as_os_str() == "-")
    }

    fn compression(&self) -> Compression {
        self.file.as_deref().map_or(Compression::None, Compression::from_path)
    }

    /// Opens the output and, when resuming, loads the checkpoint of the interrupted export.
    ///
    /// # Errors
    /// Fails if the file cannot be created, or if an earlier export exists and the options allow
    /// neither replacing nor resuming it.
    pub fn open_destination(&self, server: &str) -> anyhow::Result<ExportDestination> {
        if self.dry_run {
            return Ok(ExportDestination::direct(ExportTarget::Discard));
        }

        let file = match &self.file {
            Some(file) if !self.to_stdout() => file,
            _ => {
                ensure!(!self.resume, "--resume requires an output file");
                return Ok(ExportDestination::direct(ExportTarget::Stdout(io::stdout())));
            }
        };

        if is_device_or_pipe(file) {
            // A device or pipe already exists and is written directly, without a partial file.
            ensure!(
                !self.resume,
                "cannot resume because {} is not a regular file; omit --resume",
                file.display()
            );
            let device = OpenOptions::new()
                .write(true)
                .open(file)
                .with_context(|| format!("cannot write {}", file.display()))?;
            return Ok(ExportDestination::direct(ExportTarget::File(device)));
        }

        let StartedFile { partial_file, writer, checkpoint } =
            PartialFile::start(file, self.start_mode(), self.plan(server))?;
        Ok(ExportDestination {
            target: ExportTarget::File(writer),
            partial_file: Some(partial_file),
            checkpoint,
        })
    }

    const fn start_mode(&self) -> StartMode {
        if self.resume {
            StartMode::Resume
        } else if self.force {
            StartMode::Replace
        } else {
            StartMode::New
        }
    }

    fn plan(&self, server: &str) -> ExportPlan {
        ExportPlan {
            server: server.to_owned(),
            prefix: self.prefix.clone(),
            start: self.start.as_ref().map(|key| key.as_str().to_owned()),
            end: self.end.as_ref().map(|key| key.as_str().to_owned()),
            with_metadata: self.with_metadata,
            compression: self.compression().as_str().to_owned(),
            is_table: self.format == ExportFormat::Csv,
            layout: self.layout_flags(),
        }
    }
}

/// The output of an export and its progress so far.
pub struct ExportDestination {
    target: ExportTarget,
    partial_file: Option<PartialFile>,
    checkpoint: ExportCheckpoint,
}

impl ExportDestination {
    /// Returns the last key that an interrupted export wrote, if this export resumes one.
    ///
    /// # Errors
    /// Fails if the saved key is invalid.
    pub fn resume_key(&self) -> anyhow::Result<Option<Key>> {
        self.checkpoint.resume_key()
    }

    /// Returns a destination without a partial file, which cannot be resumed.
    fn direct(target: ExportTarget) -> Self {
        Self { target, partial_file: None, checkpoint: ExportCheckpoint::default() }
    }
}

/// The output of an export that has stopped writing.
pub struct ExportOutput {
    checkpoint: ExportCheckpoint,
    partial_file: Option<Arc<PartialFile>>,
    /// Whether the export failed in a way that resuming cannot fix.
    is_unresumable: bool,
}

impl ExportOutput {
    /// Returns the number of entries written.
    pub const fn entries(&self) -> u64 {
        self.checkpoint.entries
    }

    /// Returns whether unreadable data has been left out.
    pub const fn has_skipped(&self) -> bool {
        self.checkpoint.has_skipped
    }

    /// Gives the partial file its final name.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed.
    pub fn publish(&self) -> anyhow::Result<()> {
        self.partial_file.as_deref().map_or(Ok(()), PartialFile::publish)
    }

    /// Saves the state of an incomplete export, and returns a message that explains how to
    /// continue.
    pub fn suspend(&self) -> String {
        if self.is_unresumable {
            if let Some(partial_file) = &self.partial_file {
                partial_file.remove();
            }
            return "the export was abandoned".into();
        }

        handle_interruption(&self.checkpoint, self.partial_file.as_deref())
    }
}

fn is_device_or_pipe(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// Saves the progress of an interrupted export and returns a message that explains how to continue.
/// Removes the partial file if it contains no entries.
fn handle_interruption(
    checkpoint: &ExportCheckpoint,
    partial_file: Option<&PartialFile>,
) -> String {
    let entries = kvstore_text::entries(checkpoint.entries);
    let Some(partial_file) = partial_file else {
        return format!("the export stopped after {entries}; run it again");
    };

    // If saving fails, the saved checkpoint is an earlier one.
    let saved = partial_file.suspend(checkpoint);
    if saved.entries == 0 {
        partial_file.remove();
        return "the export stopped before writing any entries; run it again".into();
    }

    format!(
        "the export stopped after writing {} to {}; to continue, run the same command with \
         --resume (and without --force)",
        kvstore_text::entries(saved.entries),
        partial_file.path().display()
    )
}
