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
mod row_args;
mod send;
mod shown_key;
mod state;
mod table;

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use kvstore_client::Lines;
use kvstore_storage::{Clock, SystemClock};
use tokio::sync::mpsc;

use self::{
    batcher::{Batcher, Message, OnFault},
    input::Input,
    json_reader::{JsonError, JsonReader},
    pump::{Ending, Pump},
    recognise::{Form, Format, form_of},
    row_args::RowArgs,
    state::{ImportState, Totals},
};
use crate::{
    client_args::server::{Server, check},
    error::{CliError, Fatal},
    exit::Exit,
    terminal::{
        amount::{Amount, Items, Total},
        output::{self, OutputArgs},
        progress::{Progress, Shown},
    },
    transfer::{
        resume_file::ResumeFile,
        retry::{Outage, RetryArgs},
    },
};

/// Store entries from JSON, from a table, or as `export` writes them
///
/// Each line is an object with "key" and "value", and may have "encoding": "base64", and "ttl" in seconds or "expires_at". Of two
/// lines with the same key, the later one wins. What is compressed with gzip or zstd is decompressed, by its name or its first bytes.
/// A table has the columns key and value; of any other, --key makes a document of each row.
/// Each entry that can't be stored is shown and counted, and ends in exit code 2, unless --skip-invalid is given.
#[derive(Debug, Args)]
pub(super) struct Import {
    /// The file; `-` reads from stdin
    #[arg(required_unless_present = "from_redis")]
    file: Option<PathBuf>,

    /// How the file is written [default: recognised by its content]
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,

    #[command(flatten)]
    rows: RowArgs,

    /// Store text that is a JSON document as JSON
    #[arg(long = "json")]
    finds_documents: bool,

    /// Take the strings of a Redis, with their times to live, instead of a file; for rediss://, certificates in --ca-file are trusted too
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "format", "with_metadata"])]
    from_redis: Option<String>,

    /// Restore version, revision and times as `export --with-metadata` wrote them, into an empty store
    #[arg(long)]
    with_metadata: bool,

    /// Go on where an import of this input broke off, from its state file
    #[arg(long)]
    resume: bool,

    /// Keep the state in this file [default: the input's name with .import-state; none for stdin]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,

    /// Check every line, and store nothing
    #[arg(long, conflicts_with_all = ["resume", "state"])]
    dry_run: bool,

    /// Pass over what can't be stored, and exit with 0
    #[arg(long)]
    skip_invalid: bool,

    /// How progress is shown on stderr
    #[arg(long, value_name = "FORM", default_value = "auto")]
    progress: Shown,

    #[command(flatten)]
    answer: OutputArgs,

    #[command(flatten)]
    patience: RetryArgs,

    #[command(flatten)]
    server: Server,
}

impl Import {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let mut source = self.source()?;
        ensure!(
            source.is_resumable() || !(self.resume || self.state.is_some() || self.with_metadata),
            "only lines and arrays of items have metadata, and can be imported from the middle: leave out --resume, --state and --with-metadata; importing again is safe"
        );
        let (read, total) = (source.read(), source.total());
        let (to, from) = mpsc::channel(2);
        if self.dry_run {
            let batcher = self.batcher(to, OnFault::Skip, &read);
            source.start(self.with_metadata, self.rows.clone(), batcher)?;
            return dry_run::run(from, self.progress, total, &self.answer).await;
        }
        let client = self.server.client()?;
        check(&client).await?;
        let mut file = self.state_file(source.is_resumable() && matches!(total, Total::Bytes(_)));
        let (state, resumed) = self.begin(client.url(), file.as_ref())?;
        if let Source::Input(input, _) = &mut source {
            state.find_place(input)?;
        }
        let on_fault = if self.skip_invalid { OnFault::Skip } else { OnFault::Stop };
        let before = Amount { entries: state.totals().entries, bytes: read.load(Ordering::Relaxed) };
        let progress = Progress::start(self.progress, Items::Entries, total, before);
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
            progress.teller().say(&format!("{error:#}; until then an import that breaks off begins again"));
            file = None;
        }
        let mut batcher = self.batcher(to, on_fault, &read);
        batcher.resume(state.offset(), state.read());
        let (outage, client) = Outage::new(client, self.patience, progress.teller());
        let mut pump = Pump::new(client, outage, on_fault, state, file.clone(), progress);
        source.start(self.with_metadata, self.rows.clone(), batcher)?;
        let ending = pump.run(from).await;
        if let Some(file) = file.take_if(|_| !resumed && pump.has_sent_nothing()) {
            file.remove();
        }
        self.conclude(ending, &pump.totals(), file.as_ref())
    }

    fn batcher(&self, to: mpsc::Sender<Message>, on_fault: OnFault, read: &Arc<AtomicU64>) -> Batcher {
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
                let (url, ca_file) = (url.clone(), self.server.ca_file().map(Path::to_owned));
                let connecting = std::thread::spawn(move || redis::Source::connect(&url, ca_file.as_deref()));
                let redis = connecting.join().map_err(|_| anyhow!("the thread that connects panicked"))??;
                Ok(Source::Redis(Box::new(redis)))
            }
            (None, Some(file)) => {
                let mut input = Input::open(file)?;
                let form = form_of(&mut input, file, self.format, &self.rows)
                    .map_err(|error| anyhow!("{error:#}; nothing is stored; importing again is safe"))?;
                Ok(Source::Input(Box::new(input), form))
            }
            (None, None) => Err(anyhow!("name a file, `-` for stdin, or --from-redis URL")),
        }
    }

    /// The state to begin with, and whether it is one that an earlier import left.
    fn begin(&self, server: &str, file: Option<&ResumeFile>) -> anyhow::Result<(ImportState, bool)> {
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

    fn conclude(&self, ending: anyhow::Result<Ending>, reached: &Totals, file: Option<&ResumeFile>) -> anyhow::Result<Exit> {
        let stored = reached.entries;
        let again = match file {
            Some(_) => "go on with the same command with --resume",
            None => "importing again is safe",
        };
        let stopped = |error| CliError::again(&error, format!("{error:#}; the import stopped, {} stored; {again}", are(stored)));
        match ending.map_err(stopped)? {
            Ending::Done(totals) => {
                if let Some(file) = file {
                    file.remove();
                }
                if self.answer.is_json() {
                    let Totals { lines, entries, skipped, expired } = totals;
                    let document = serde_json::json!({"lines": lines, "entries": entries, "skipped": skipped, "expired": expired});
                    output::print_line(&document)?;
                } else {
                    writeln!(io::stdout(), "{}", summary(&totals))?;
                }
                if totals.skipped == 0 || self.skip_invalid {
                    return Ok(Exit::Ok);
                }
                writeln!(io::stderr(), "not all of the input could be stored; with --skip-invalid that is no error")?;
                Ok(Exit::Error)
            }
            Ending::Interrupted(totals) => {
                let said = format!("interrupted; {} stored; {again}", are(totals.entries));
                if self.answer.is_json() {
                    return Err(Fatal::new(Exit::Killed, said).into());
                }
                writeln!(io::stderr(), "{said}")?;
                Ok(Exit::Killed)
            }
        }
    }
}

/// So many entries are.
fn are(entries: u64) -> String {
    output::counted(entries, "entry is", "entries are")
}

/// What was done, in a line.
fn summary(totals: &Totals) -> String {
    let mut text = format!("{} stored", output::entries(totals.entries));
    if totals.skipped > 0 {
        text.push_str(&format!(", {} skipped", totals.skipped));
    }
    if totals.expired > 0 {
        text.push_str(&format!(", {} had expired", totals.expired));
    }
    text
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
            Self::Redis(redis) => redis.keys.map_or(Total::Unknown, |about| Total::Keys { about, seen: Arc::clone(&redis.seen) }),
        }
    }

    fn read(&self) -> Arc<AtomicU64> {
        match self {
            Self::Input(input, _) => Arc::clone(&input.read),
            Self::Redis(redis) => Arc::clone(&redis.read),
        }
    }

    /// Reads on a thread of its own. It is not waited for: it may hang on a pipe that gives nothing.
    fn start(mut self, with_metadata: bool, rows: RowArgs, mut batcher: Batcher) -> anyhow::Result<()> {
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
        std::thread::Builder::new().name("reader".into()).spawn(read).context("a thread can't be started")?;
        Ok(())
    }
}

fn read_input(input: &mut Input, form: &Form, rows: &RowArgs, lines: impl Fn() -> Lines, batcher: &mut Batcher) -> anyhow::Result<()> {
    let result = match form {
        Form::Lines => return lines::read(input, lines, batcher),
        Form::Table(header) => return table::read(input.reader(), header, rows, lines, batcher),
        Form::IndentedItems => objects::read_indented(&mut JsonReader::new(input.reader())?, lines, batcher),
        Form::Rows(source) => objects::read_rows(&mut JsonReader::new(input.reader())?, source, lines, batcher),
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
