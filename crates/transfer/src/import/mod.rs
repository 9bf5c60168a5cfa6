//! `kvstore import`: imports entries from a file or stdin in batches, keeping only a few batches in
//! memory.
//!
//! One thread reads the input and builds batches (`batcher.rs`) while earlier batches are being
//! sent (`batch_sender.rs`). A small state file (`state.rs`) records which part of the input is
//! known to be stored, so that an interrupted import can be resumed.

mod append;
mod array;
mod batch_sender;
mod batcher;
mod binary_input;
mod detect;
mod documents;
mod dry_run;
mod foreign;
mod input;
mod item;
mod json_reader;
mod key_display;
mod key_prefix;
mod lines;
mod losses;
mod objects;
mod other_items;
mod outline;
mod record_splitter;
mod redis;
mod repeated_keys;
mod row_options;
mod send;
mod skipped_collections;
mod state;
mod suspect_keys;
mod table;
mod unknown_format;
mod wrapped_map;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use kvstore_client::{Client, Lines};
use kvstore_storage::{Clock, SystemClock};
use tokio::sync::mpsc;

pub(crate) use self::losses::DataLosses;
use self::{
    batch_sender::BatchSender,
    batcher::{Batcher, OnInvalid, ReaderMessage},
    detect::{DetectedFormat, detect_format},
    input::{ImportInput, nothing_stored},
    json_reader::{JsonReadError, JsonReader},
    key_prefix::KeyPrefix,
    redis::{KeySelection, RedisDumpFormat},
    state::ImportState,
};
pub use self::{
    batch_sender::ImportOutcome, detect::ImportFormat, row_options::RowOptions,
    send::ImportBatchError, state::ImportTotals,
};
use crate::{
    amount::{ProgressAmount, ProgressTotal},
    files::is_redis_url,
    frontend::Frontend,
    resume_file::ResumeFile,
    retry::OutageTracker,
};

/// The options of an import. Call [`ImportOptions::open`] first, then [`ImportOptions::run`] or
/// [`ImportOptions::dry_run`].
#[derive(Debug)]
pub struct ImportOptions {
    /// The input file, or `-` for standard input.
    pub file: Option<PathBuf>,
    /// `None` detects the format from the content.
    pub format: Option<ImportFormat>,
    pub rows: RowOptions,
    /// Stores text values that contain a JSON document as JSON.
    pub detects_documents: bool,
    /// The URL of a Redis server to read from instead of a file.
    pub from_redis: Option<String>,
    /// A glob pattern that selects the keys of a Redis server or dump.
    pub pattern: Option<String>,
    /// Additional certificates to trust when connecting to Redis.
    pub ca_file: Option<PathBuf>,
    /// Restores versions, revisions and timestamps along with the values.
    pub with_metadata: bool,
    /// Continues an interrupted import from its state file.
    pub resume: bool,
    /// The path of the state file. By default, it is next to the input file.
    pub state: Option<PathBuf>,
    /// Skips invalid entries instead of stopping at the first one.
    pub skip_invalid: bool,
    /// How long to keep retrying while the server is unavailable.
    pub retry_for: Duration,
}

/// An input that has been opened and whose format is known.
pub struct OpenedSource(ImportSource);

/// The result of an import that started sending.
pub struct ImportReport {
    pub outcome: anyhow::Result<ImportOutcome>,
    /// The totals up to the last batch that is known to be stored.
    pub stored_totals: ImportTotals,
    /// Whether a state file exists from which the import can be resumed.
    pub can_resume: bool,
}

impl ImportOptions {
    /// Opens the input and detects its format.
    ///
    /// # Errors
    /// Fails if the input cannot be read or its format does not support the options.
    pub fn open(&self) -> anyhow::Result<OpenedSource> {
        let source = self.source()?;
        ensure!(
            self.pattern.is_none() || !matches!(source, ImportSource::Input(..)),
            "--match only applies to a Redis server or a Redis dump"
        );

        // A JSON dump of Redis cannot be resumed. However, it can look like NDJSON, so scripts may
        // pass --resume for it. Accept the option and start over instead of failing.
        let is_json_dump =
            matches!(source, ImportSource::RedisDump(_, RedisDumpFormat::Json(_), _));
        ensure!(
            source.is_resumable()
                || !(self.with_metadata
                    || (!is_json_dump && (self.resume || self.state.is_some()))),
            "--resume, --state and --with-metadata are only supported for NDJSON and arrays of \
             items; omit them. It is safe to run the import again"
        );

        Ok(OpenedSource(source))
    }

    /// Reads and validates the whole input without sending anything. For a Redis server, it also
    /// names the commands that the server has served and that `is_supported` rejects.
    ///
    /// # Errors
    /// Fails if the input cannot be read to its end.
    pub async fn dry_run(
        &self,
        OpenedSource(mut source): OpenedSource,
        frontend: &dyn Frontend,
        is_supported: fn(&str) -> bool,
    ) -> anyhow::Result<ImportTotals> {
        if let ImportSource::Redis(redis, _) = &mut source {
            redis.is_supported = Some(is_supported);
        }

        let total = source.total();
        let (sender, receiver) = mpsc::channel(2);
        let on_invalid = if self.skip_invalid { OnInvalid::Skip } else { OnInvalid::Report };
        let batcher = self.batcher(sender, on_invalid, &source);
        source.start(self.with_metadata, self.rows.clone(), batcher)?;

        dry_run::run(receiver, frontend, total).await
    }

    /// Sends the input to the server.
    ///
    /// # Errors
    /// Fails if the import cannot start. Later failures are returned in [`ImportReport::outcome`].
    pub async fn run(
        &self,
        OpenedSource(mut source): OpenedSource,
        client: Client,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<ImportReport> {
        let (read, total) = (source.bytes_read_counter(), source.total());
        let (sender, receiver) = mpsc::channel(2);
        let mut file = self
            .state_file(matches!(total, ProgressTotal::Bytes(_)))
            .filter(|_| source.is_resumable());
        let (state, resumed) =
            self.initial_state(client.url(), file.as_ref(), source.is_resumable())?;
        if let ImportSource::Input(input, _) = &mut source {
            state.seek_to_offset(input)?;
        }
        let on_invalid = if self.skip_invalid { OnInvalid::Skip } else { OnInvalid::Stop };
        let before =
            ProgressAmount { entries: state.totals().entries, bytes: read.load(Ordering::Relaxed) };
        let progress = frontend.start_progress(total, before);
        if resumed {
            progress
                .message_sink()
                .show(&format!("resuming after line {}", state.input_totals().lines));
        } else if self.resume {
            progress
                .message_sink()
                .show("found no interrupted import of this input; starting from the beginning");
        } else if file.as_ref().is_some_and(|file| matches!(ImportState::load(file), Ok(Some(_)))) {
            progress.message_sink().show(
                "an earlier import of this input was interrupted; starting from the beginning \
                 because --resume was not given",
            );
        }
        if let Some(default_state_file) = file.as_ref().filter(|_| self.state.is_none())
            && let Err(error) = state.save(default_state_file)
        {
            progress.message_sink().show(&format!(
                "{error:#}; without a state file, an interrupted import must start over"
            ));
            file = None;
        }
        let mut batcher = self.batcher(sender, on_invalid, &source);
        batcher.resume(state.offset(), state.input_totals());

        let (outage, client) = OutageTracker::new(client, self.retry_for, progress.message_sink());
        let mut batch_sender =
            BatchSender::new(client, outage, on_invalid, state, file.clone(), progress);
        source.start(self.with_metadata, self.rows.clone(), batcher)?;
        let outcome = batch_sender.run(receiver, frontend).await;
        if let Some(file) = file.take_if(|_| !resumed && batch_sender.has_sent_nothing()) {
            file.remove();
        }
        if let Some(file) = file.take_if(|_| matches!(outcome, Ok(ImportOutcome::Done(_)))) {
            file.remove();
        }
        Ok(ImportReport {
            outcome,
            stored_totals: batch_sender.totals(),
            can_resume: file.is_some(),
        })
    }

    fn batcher(
        &self,
        sender: mpsc::Sender<ReaderMessage>,
        on_invalid: OnInvalid,
        source: &ImportSource,
    ) -> Batcher {
        let read = source.bytes_read_counter();
        let bytes_read = Box::new(move || read.load(Ordering::Relaxed));
        let mut batcher = Batcher::new(sender, on_invalid, !self.with_metadata, bytes_read);
        if self.detects_documents {
            batcher.detect_documents();
        }

        // A Redis source needs no check for repeated keys, because its keys are distinct. It also
        // needs no prefix here, because `RedisWriter` inserts `--prefix` after the database prefix.
        if matches!(source, ImportSource::Input(..)) {
            batcher.report_repeated_keys();
            batcher.prefix = KeyPrefix(self.rows.prefix().to_owned());
        }
        batcher
    }

    /// Returns the state file. By default it is stored next to a regular input file. A pipe has no
    /// default, because its data cannot be read again.
    fn state_file(&self, is_resumable_file: bool) -> Option<ResumeFile> {
        match (&self.state, &self.file) {
            (Some(path), _) => Some(ResumeFile::at(path.clone())),
            (None, Some(file)) if is_resumable_file => Some(state::default_state_file(file)),
            _ => None,
        }
    }

    fn source(&self) -> anyhow::Result<ImportSource> {
        let selection = KeySelection {
            pattern: self.pattern.clone(),
            prefix: self.rows.prefix().to_owned(),
            moved_database: 0,
        };
        let has_row_options = self.rows.key.is_some() || self.rows.has_csv_options();
        match (&self.from_redis, &self.file) {
            (Some(url), _) => {
                // Connect on a separate thread, because the connection uses blocking I/O.
                let (url, ca_file) = (url.clone(), self.ca_file.clone());
                let connecting = std::thread::spawn(move || {
                    redis::RedisSource::connect(&url, ca_file.as_deref())
                });
                let redis = connecting
                    .join()
                    .map_err(|_| anyhow!("the thread that connects to Redis panicked"))??;
                Ok(ImportSource::Redis(Box::new(redis), selection))
            }
            (None, Some(file)) => {
                ensure!(
                    !is_redis_url(file),
                    "the input is a Redis URL instead of a file; use --from-redis URL"
                );
                let mut input = ImportInput::open(file)?;
                if matches!(self.format, None | Some(ImportFormat::Ndjson))
                    && !has_row_options
                    && let Some(format) = redis::detect_dump(&mut input).map_err(nothing_stored)?
                {
                    return Ok(ImportSource::RedisDump(Box::new(input), format, selection));
                }
                let format = detect_format(&mut input, file, self.format, &self.rows)
                    .map_err(nothing_stored)?;
                Ok(ImportSource::Input(Box::new(input), format))
            }
            (None, None) => Err(anyhow!("specify a file, `-` for stdin, or --from-redis URL")),
        }
    }

    /// Returns the initial state and whether it was loaded from an interrupted import.
    fn initial_state(
        &self,
        server: &str,
        file: Option<&ResumeFile>,
        is_resumable: bool,
    ) -> anyhow::Result<(ImportState, bool)> {
        let fresh = ImportState::new(server, self.with_metadata, self.rows.prefix())?;
        if !self.resume || !is_resumable {
            return Ok((fresh, false));
        }

        let file = file.context(
            "an import from stdin has no default state file; to use --resume, pass --state FILE \
             on the first run too",
        )?;
        match ImportState::load(file)? {
            None => Ok((fresh, false)),
            Some(state) => {
                state.check(server, self.with_metadata, self.rows.prefix())?;
                Ok((state, true))
            }
        }
    }
}

/// The source of the imported entries.
enum ImportSource {
    Input(Box<ImportInput>, DetectedFormat),
    RedisDump(Box<ImportInput>, RedisDumpFormat, KeySelection),
    Redis(Box<redis::RedisSource>, KeySelection),
}

impl ImportSource {
    /// Returns whether an interrupted import from this source can be resumed.
    const fn is_resumable(&self) -> bool {
        matches!(self, Self::Input(_, DetectedFormat::Lines))
    }

    /// Returns the size of the source, if it is known.
    fn total(&self) -> ProgressTotal {
        match self {
            Self::Input(input, _) | Self::RedisDump(input, ..) => {
                input.bytes.map_or(ProgressTotal::Unknown, ProgressTotal::Bytes)
            }
            // Redis does not report how many keys match a pattern.
            Self::Redis(_, KeySelection { pattern: Some(_), .. }) => ProgressTotal::Unknown,
            Self::Redis(redis, _) => redis.key_count.map_or(ProgressTotal::Unknown, |key_count| {
                ProgressTotal::Keys { estimate: key_count, seen: Arc::clone(&redis.keys_seen) }
            }),
        }
    }

    const fn empty_warning(&self) -> &'static str {
        match self {
            Self::RedisDump(.., selection) | Self::Redis(_, selection)
                if selection.pattern.is_some() =>
            {
                "no key matches the pattern; check --match"
            }
            Self::Redis(..) => "the Redis database is empty; check the URL",
            _ => "the input is empty or has no entries; check the command that produced it",
        }
    }

    fn bytes_read_counter(&self) -> Arc<AtomicU64> {
        match self {
            Self::Input(input, _) | Self::RedisDump(input, ..) => Arc::clone(&input.bytes_read),
            Self::Redis(redis, _) => Arc::clone(&redis.bytes_read),
        }
    }

    /// Starts reading on a dedicated thread. The thread is never joined, because it may block
    /// indefinitely on a pipe.
    fn start(
        mut self,
        with_metadata: bool,
        rows: RowOptions,
        mut batcher: Batcher,
    ) -> anyhow::Result<()> {
        if !self.is_resumable() {
            batcher.count_as_items();
        }
        let clock = SystemClock::default();
        let lines = move || if with_metadata { Lines::Entries } else { Lines::Puts(clock.now()) };
        let read = move || {
            let result = match &mut self {
                Self::Input(input, format) => {
                    read_input(input, format, &rows, &lines, &mut batcher)
                }
                Self::RedisDump(input, format, selection) => {
                    redis::read_dump(input.reader(), *format, selection, &mut batcher)
                }
                Self::Redis(redis, selection) => redis.read(selection, &mut batcher),
            };
            let result = result.and_then(|()| match batcher.totals {
                ImportTotals { entries: 0, skipped: 0, expired: 0, .. } => {
                    batcher.note(self.empty_warning().to_owned())
                }
                _ => Ok(()),
            });
            batcher.end(result);
        };
        std::thread::Builder::new()
            .name("reader".into())
            .spawn(read)
            .context("failed to start the reader thread")?;
        Ok(())
    }
}

fn read_input(
    input: &mut ImportInput,
    format: &DetectedFormat,
    rows: &RowOptions,
    lines: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let result = match format {
        DetectedFormat::Lines => return lines::read(input, lines, batcher),
        DetectedFormat::Csv(header) => {
            return table::read(input, header, rows, lines, batcher);
        }
        DetectedFormat::IndentedItems => {
            objects::read_indented(&mut JsonReader::new(input.reader())?, lines, batcher)
        }
        DetectedFormat::Rows(source) => {
            objects::read_rows(&mut JsonReader::new(input.reader())?, source, lines, batcher)
        }
        DetectedFormat::Map { warning } => {
            if let Some(warning) = warning {
                batcher.note(warning.clone())?;
            }
            objects::read_map(&mut JsonReader::new(input.reader())?, lines, batcher)
        }
        DetectedFormat::Etcd => foreign::read_etcd(&mut JsonReader::new(input.reader())?, batcher),
        DetectedFormat::Consul => {
            foreign::read_consul(&mut JsonReader::new(input.reader())?, batcher)
        }
    };
    if result.as_ref().is_err_and(anyhow::Error::is::<JsonReadError>) {
        // The entries before the syntax error are valid, so store them.
        batcher.flush()?;
    }
    result
}
