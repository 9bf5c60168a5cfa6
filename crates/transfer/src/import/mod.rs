//! `kvstore import`: entries from a file or stdin, in batches, with memory for a few of them.
//!
//! A thread reads the input and makes batches (`batcher.rs`) while others are being sent (`pump.rs`); what is certainly stored is kept
//! in a small file (`state.rs`), so that an import that broke off can go on.

mod array;
mod batcher;
mod documents;
mod dry_run;
mod foreign;
mod input;
mod item;
mod json_reader;
mod lines;
mod losses;
mod objects;
mod other_items;
mod outline;
mod parts;
mod pump;
mod recognise;
mod redis;
mod redis_connection;
mod row_options;
mod send;
mod shown_key;
mod state;
mod table;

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

use self::{
    batcher::{Batcher, Message, OnFault},
    input::Input,
    json_reader::{JsonError, JsonReader},
    pump::Pump,
    recognise::{Form, form_of},
    state::ImportState,
};
pub use self::{
    pump::Ending, recognise::Format, row_options::RowOptions, send::BatchError, state::Totals,
};
use crate::{
    amount::{Amount, Total},
    frontend::Frontend,
    resume_file::ResumeFile,
    retry::Outage,
};

/// The options of an import. Call [`Import::open`] first, then [`Import::run`] or [`Import::dry_run`].
#[derive(Debug)]
pub struct Import {
    /// The input file, or `-` for standard input.
    pub file: Option<PathBuf>,
    /// `None` detects the format from the content.
    pub format: Option<Format>,
    pub rows: RowOptions,
    /// Stores text values that contain a JSON document as JSON.
    pub finds_documents: bool,
    /// The URL of a Redis server to read from instead of a file.
    pub from_redis: Option<String>,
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
pub struct OpenedSource(Source);

/// The result of an import that started sending.
pub struct Imported {
    pub ending: anyhow::Result<Ending>,
    /// The totals up to the last batch that is known to be stored.
    pub reached: Totals,
    /// Whether a state file exists from which the import can be resumed.
    pub can_resume: bool,
}

impl Import {
    /// Opens the input and detects its format.
    ///
    /// # Errors
    /// Fails if the input cannot be read or its format does not support the options.
    pub fn open(&self) -> anyhow::Result<OpenedSource> {
        let source = self.source()?;
        ensure!(
            source.is_resumable() || !(self.resume || self.state.is_some() || self.with_metadata),
            "only lines and arrays of items have metadata, and can be imported from the middle: leave out --resume, --state and --with-metadata; importing again is safe"
        );
        Ok(OpenedSource(source))
    }

    /// Reads and validates the whole input without sending anything.
    ///
    /// # Errors
    /// Fails if the input cannot be read to its end.
    pub async fn dry_run(
        &self,
        OpenedSource(source): OpenedSource,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<Totals> {
        let (read, total) = (source.read(), source.total());
        let (to, from) = mpsc::channel(2);
        let batcher = self.batcher(to, OnFault::Skip, &read);
        source.start(self.with_metadata, self.rows.clone(), batcher)?;
        dry_run::run(from, frontend, total).await
    }

    /// Sends the input to the server.
    ///
    /// # Errors
    /// Fails if the import cannot start. Later failures are returned in [`Imported::ending`].
    pub async fn run(
        &self,
        OpenedSource(mut source): OpenedSource,
        client: Client,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<Imported> {
        let (read, total) = (source.read(), source.total());
        let (to, from) = mpsc::channel(2);
        let mut file = self.state_file(source.is_resumable() && matches!(total, Total::Bytes(_)));
        let (state, resumed) = self.begin(client.url(), file.as_ref())?;
        if let Source::Input(input, _) = &mut source {
            state.find_place(input)?;
        }
        let on_fault = if self.skip_invalid { OnFault::Skip } else { OnFault::Stop };
        let before =
            Amount { entries: state.totals().entries, bytes: read.load(Ordering::Relaxed) };
        let progress = frontend.start_progress(total, before);
        if resumed {
            progress.teller().say(&format!("going on after line {}", state.read().lines));
        } else if self.resume {
            progress.teller().say("no import of this input broke off: beginning at its start");
        } else if file.as_ref().is_some_and(|file| matches!(ImportState::load(file), Ok(Some(_)))) {
            progress.teller().say("an import of this input broke off earlier; this one begins at its start (--resume would have gone on)");
        }
        if let Some(beside) = file.as_ref().filter(|_| self.state.is_none())
            && let Err(error) = state.save(beside)
        {
            progress
                .teller()
                .say(&format!("{error:#}; until then an import that breaks off begins again"));
            file = None;
        }
        let mut batcher = self.batcher(to, on_fault, &read);
        batcher.resume(state.offset(), state.read());
        let (outage, client) = Outage::new(client, self.retry_for, progress.teller());
        let mut pump = Pump::new(client, outage, on_fault, state, file.clone(), progress);
        source.start(self.with_metadata, self.rows.clone(), batcher)?;
        let ending = pump.run(from, frontend).await;
        if let Some(file) = file.take_if(|_| !resumed && pump.has_sent_nothing()) {
            file.remove();
        }
        if let Some(file) = file.take_if(|_| matches!(ending, Ok(Ending::Done(_)))) {
            file.remove();
        }
        Ok(Imported { ending, reached: pump.totals(), can_resume: file.is_some() })
    }

    fn batcher(
        &self,
        to: mpsc::Sender<Message>,
        on_fault: OnFault,
        read: &Arc<AtomicU64>,
    ) -> Batcher {
        let mut batcher = Batcher::new(to, on_fault, !self.with_metadata, reading(read));
        if self.finds_documents {
            batcher.find_documents();
        }
        batcher
    }

    /// Where the state is kept. Beside a file, but not beside a pipe: what it gave is gone.
    fn state_file(&self, is_resumable_file: bool) -> Option<ResumeFile> {
        match (&self.state, &self.file) {
            (Some(path), _) => Some(ResumeFile::at(path.clone())),
            (None, Some(file)) if is_resumable_file => Some(state::beside(file)),
            _ => None,
        }
    }

    fn source(&self) -> anyhow::Result<Source> {
        match (&self.from_redis, &self.file) {
            (Some(url), _) => {
                // Its connection blocks, which is not done on a thread that runs async code.
                let (url, ca_file) = (url.clone(), self.ca_file.clone());
                let connecting =
                    std::thread::spawn(move || redis::Source::connect(&url, ca_file.as_deref()));
                let redis = connecting
                    .join()
                    .map_err(|_| anyhow!("the thread that connects panicked"))??;
                Ok(Source::Redis(Box::new(redis)))
            }
            (None, Some(file)) => {
                let mut input = Input::open(file)?;
                let form = form_of(&mut input, file, self.format, &self.rows).map_err(|error| {
                    anyhow!("{error:#}; nothing is stored; importing again is safe")
                })?;
                Ok(Source::Input(Box::new(input), form))
            }
            (None, None) => Err(anyhow!("name a file, `-` for stdin, or --from-redis URL")),
        }
    }

    /// The state to begin with, and whether it is one that an earlier import left.
    fn begin(
        &self,
        server: &str,
        file: Option<&ResumeFile>,
    ) -> anyhow::Result<(ImportState, bool)> {
        let fresh = ImportState::new(server, self.with_metadata)?;
        if !self.resume {
            return Ok((fresh, false));
        }
        let file =
            file.context("an import from stdin keeps no state by itself; give --state FILE from the start, then --resume goes on")?;
        match ImportState::load(file)? {
            None => Ok((fresh, false)),
            Some(state) => {
                state.check(server, self.with_metadata)?;
                Ok((state, true))
            }
        }
    }
}

fn reading(read: &Arc<AtomicU64>) -> Box<dyn Fn() -> u64 + Send> {
    let read = Arc::clone(read);
    Box::new(move || read.load(Ordering::Relaxed))
}

/// Where entries come from.
enum Source {
    Input(Box<Input>, Form),
    Redis(Box<redis::Source>),
}

impl Source {
    /// Whether an import of it can go on where it broke off.
    const fn is_resumable(&self) -> bool {
        matches!(self, Self::Input(_, Form::Lines))
    }

    /// How much there is, where that is known.
    fn total(&self) -> Total {
        match self {
            Self::Input(input, _) => input.bytes.map_or(Total::Unknown, Total::Bytes),
            Self::Redis(redis) => redis.keys.map_or(Total::Unknown, |about| Total::Keys {
                about,
                seen: Arc::clone(&redis.seen),
            }),
        }
    }

    fn read(&self) -> Arc<AtomicU64> {
        match self {
            Self::Input(input, _) => Arc::clone(&input.read),
            Self::Redis(redis) => Arc::clone(&redis.read),
        }
    }

    /// Reads on a thread of its own. It is not waited for: it may hang on a pipe that gives nothing.
    fn start(
        mut self,
        with_metadata: bool,
        rows: RowOptions,
        mut batcher: Batcher,
    ) -> anyhow::Result<()> {
        if !self.is_resumable() {
            batcher.counts_items();
        }
        let clock = SystemClock::default();
        let lines = move || if with_metadata { Lines::Entries } else { Lines::Puts(clock.now()) };
        let read = move || {
            let result = match &mut self {
                Self::Input(input, form) => read_input(input, form, &rows, &lines, &mut batcher),
                Self::Redis(redis) => redis.read(&mut batcher),
            };
            batcher.end(result);
        };
        std::thread::Builder::new()
            .name("reader".into())
            .spawn(read)
            .context("a thread can't be started")?;
        Ok(())
    }
}

fn read_input(
    input: &mut Input,
    form: &Form,
    rows: &RowOptions,
    lines: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let result = match form {
        Form::Lines => return lines::read(input, lines, batcher),
        Form::Table(header) => return table::read(input.reader(), header, rows, lines, batcher),
        Form::IndentedItems => {
            objects::read_indented(&mut JsonReader::new(input.reader())?, lines, batcher)
        }
        Form::Rows(source) => {
            objects::read_rows(&mut JsonReader::new(input.reader())?, source, lines, batcher)
        }
        Form::Map => objects::read_map(&mut JsonReader::new(input.reader())?, lines, batcher),
        Form::Etcd => foreign::read_etcd(&mut JsonReader::new(input.reader())?, batcher),
        Form::Consul => foreign::read_consul(&mut JsonReader::new(input.reader())?, batcher),
    };
    if result.as_ref().is_err_and(anyhow::Error::is::<JsonError>) {
        // What came before is whole, and is stored.
        batcher.flush()?;
    }
    result
}
