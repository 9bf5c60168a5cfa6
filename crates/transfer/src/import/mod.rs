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
mod field_ttls;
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
mod pending_batch;
mod record_splitter;
mod redis;
mod repeated_keys;
mod row_options;
mod send;
mod skipped_collections;
mod source;
mod state;
mod suspect_keys;
mod table;
mod unknown_format;
mod wrapped_map;

use std::{
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use kvstore_client::Client;
use tokio::sync::mpsc;

pub(crate) use self::losses::DataLosses;
use self::{
    batch_sender::BatchSender,
    batcher::{Batcher, OnInvalid, ReaderMessage},
    detect::detect_format,
    input::{ImportInput, nothing_stored},
    key_prefix::KeyPrefix,
    redis::{KeySelection, RedisDumpFormat, RedisSource},
    source::ImportSource,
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

/// The number of messages that the reader thread can send before it has to wait for the receiver.
const READER_QUEUE_MESSAGES: usize = 2;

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

/// The state from which an import starts.
struct InitialState {
    state: ImportState,
    /// Whether the state was loaded from an interrupted import.
    is_resumed: bool,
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
        let asks_to_resume = self.resume || self.state.is_some();
        let needs_resumable_source = self.with_metadata || (asks_to_resume && !is_json_dump);
        ensure!(
            source.is_resumable() || !needs_resumable_source,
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
        let (sender, receiver) = mpsc::channel(READER_QUEUE_MESSAGES);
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
        let bytes_read = source.bytes_read_counter();
        let total = source.total();
        let mut file = self.state_file(&source);
        let InitialState { state, is_resumed } =
            self.initial_state(client.url(), file.as_ref(), &source)?;
        if let ImportSource::Input(input, _) = &mut source {
            state.seek_to_offset(input)?;
        }

        let before = ProgressAmount {
            entries: state.totals().entries,
            bytes: bytes_read.load(Ordering::Relaxed),
        };
        let progress = frontend.start_progress(total, before);
        if is_resumed {
            let line = state.input_totals().lines;
            progress.message_sink().show(&format!("resuming after line {line}"));
        } else if let Some(notice) = self.fresh_start_notice(file.as_ref()) {
            progress.message_sink().show(notice);
        }

        // Unlike a file from --state, the default state file is optional.
        if self.state.is_none()
            && let Some(default_state_file) = &file
            && let Err(error) = state.save(default_state_file)
        {
            progress.message_sink().show(&format!(
                "{error:#}; without a state file, an interrupted import must start over"
            ));
            file = None;
        }

        let (sender, receiver) = mpsc::channel(READER_QUEUE_MESSAGES);
        let on_invalid = if self.skip_invalid { OnInvalid::Skip } else { OnInvalid::Stop };
        let mut batcher = self.batcher(sender, on_invalid, &source);
        batcher.resume(state.offset(), state.input_totals());

        let (outage, client) = OutageTracker::new(client, self.retry_for, progress.message_sink());
        let mut batch_sender =
            BatchSender::new(client, outage, on_invalid, state, file.clone(), progress);
        source.start(self.with_metadata, self.rows.clone(), batcher)?;
        let outcome = batch_sender.run(receiver, frontend).await;

        let is_done = matches!(outcome, Ok(ImportOutcome::Done(_)));
        let has_progress = is_resumed || !batch_sender.has_sent_nothing();
        let can_resume = file.is_some() && has_progress && !is_done;
        if !can_resume && let Some(file) = file {
            file.remove();
        }

        Ok(ImportReport { outcome, stored_totals: batch_sender.totals(), can_resume })
    }

    /// Explains why the import starts from the beginning, if the user may expect it to resume.
    fn fresh_start_notice(&self, file: Option<&ResumeFile>) -> Option<&'static str> {
        if self.resume {
            return Some("found no interrupted import of this input; starting from the beginning");
        }

        let was_interrupted = matches!(ImportState::load(file?), Ok(Some(_)));
        was_interrupted.then_some(
            "an earlier import of this input was interrupted; starting from the beginning \
             because --resume was not given",
        )
    }

    fn batcher(
        &self,
        sender: mpsc::Sender<ReaderMessage>,
        on_invalid: OnInvalid,
        source: &ImportSource,
    ) -> Batcher {
        let read = source.bytes_read_counter();
        let bytes_read = Box::new(move || read.load(Ordering::Relaxed));
        // A restore can write each key only once, so it treats a duplicate as invalid.
        let last_duplicate_wins = !self.with_metadata;
        let mut batcher = Batcher::new(sender, on_invalid, last_duplicate_wins, bytes_read);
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
    fn state_file(&self, source: &ImportSource) -> Option<ResumeFile> {
        if !source.is_resumable() {
            return None;
        }

        let is_regular_file = matches!(source.total(), ProgressTotal::Bytes(_));
        match (&self.state, &self.file) {
            (Some(path), _) => Some(ResumeFile::at(path.clone())),
            (None, Some(file)) if is_regular_file => Some(state::default_state_file(file)),
            _ => None,
        }
    }

    fn source(&self) -> anyhow::Result<ImportSource> {
        let selection = KeySelection {
            pattern: self.pattern.clone(),
            prefix: self.rows.prefix().to_owned(),
            moved_database: 0,
        };

        match (&self.from_redis, &self.file) {
            (Some(url), _) => {
                let redis = self.connect_to_redis(url)?;
                Ok(ImportSource::Redis(Box::new(redis), selection))
            }
            (None, Some(file)) => self.open_file(file, selection),
            (None, None) => bail!("specify a file, `-` for stdin, or --from-redis URL"),
        }
    }

    fn connect_to_redis(&self, url: &str) -> anyhow::Result<RedisSource> {
        let url = url.to_owned();
        let ca_file = self.ca_file.clone();

        // Connect on a separate thread, because the connection uses blocking I/O.
        let connecting = std::thread::spawn(move || RedisSource::connect(&url, ca_file.as_deref()));
        connecting.join().map_err(|_| anyhow!("the thread that connects to Redis panicked"))?
    }

    fn open_file(&self, file: &Path, selection: KeySelection) -> anyhow::Result<ImportSource> {
        ensure!(
            !is_redis_url(file),
            "the input is a Redis URL instead of a file; use --from-redis URL"
        );
        let mut input = ImportInput::open(file)?;

        let has_row_options = self.rows.key.is_some() || self.rows.has_csv_options();
        let may_be_dump =
            matches!(self.format, None | Some(ImportFormat::Ndjson)) && !has_row_options;
        if may_be_dump
            && let Some(format) = redis::detect_dump(&mut input).map_err(nothing_stored)?
        {
            return Ok(ImportSource::RedisDump(Box::new(input), format, selection));
        }

        let format =
            detect_format(&mut input, file, self.format, &self.rows).map_err(nothing_stored)?;
        Ok(ImportSource::Input(Box::new(input), format))
    }

    fn initial_state(
        &self,
        server: &str,
        file: Option<&ResumeFile>,
        source: &ImportSource,
    ) -> anyhow::Result<InitialState> {
        let state = ImportState::new(server, self.with_metadata, self.rows.prefix())?;
        let fresh = InitialState { state, is_resumed: false };
        if !self.resume || !source.is_resumable() {
            return Ok(fresh);
        }

        let file = file.context(
            "an import from stdin has no default state file; to use --resume, pass --state FILE \
             on the first run too",
        )?;
        let Some(state) = ImportState::load(file)? else { return Ok(fresh) };

        state.check(server, self.with_metadata, self.rows.prefix())?;
        Ok(InitialState { state, is_resumed: true })
    }
}
