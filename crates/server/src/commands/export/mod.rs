//! `kvstore export`: a range of keys as lines of JSON, page by page, with memory for two pages.
//!
//! While one page is written (`sink.rs`, on a thread of its own) the next one is on its way. A file comes into a part beside it
//! (`part.rs`) with a note of how far it is (`state.rs`), so that an export that broke off can go on.

mod columns;
mod line;
mod paging;
mod part;
mod sink;
mod state;
mod table;

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use kvstore_client::PageQuery;
use kvstore_types::Key;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use self::{
    columns::Columns,
    paging::{PassEnd, Transfer},
    part::{Begin, Part},
    sink::{Form, Sink, Target},
    state::{Plan, Reached},
    table::Table,
};
use crate::{
    client_args::server::{Server, check, parse_key},
    error::{CliError, is_closed_pipe},
    exit::Exit,
    terminal::{
        amount::{Items, Total},
        output,
        progress::{Progress, Shown},
    },
    transfer::{
        compression::Compression,
        retry::{Outage, RetryArgs},
        table::DialectArgs,
    },
};

/// Write keys and values as lines of JSON, as `import` takes them
///
/// Each line is an object with "key" and "value", with "encoding": "base64" where the value is not text, and "expires_at" where it
/// expires. Each page of the range is one snapshot, and no key that is there throughout is left out; the whole is no single snapshot.
/// Files named *.gz and *.zst are compressed. A file is made under its name with .part, and gets the name once it is whole.
#[derive(Debug, Args)]
pub(super) struct Export {
    /// The file; stdout without it, or with `-`
    file: Option<PathBuf>,

    /// Only keys that begin with this
    #[arg(long, short, value_name = "TEXT")]
    prefix: Option<String>,

    /// Only this key and those after it
    #[arg(long, value_name = "KEY", value_parser = parse_key)]
    start: Option<Key>,

    /// Only this key and those before it
    #[arg(long, value_name = "KEY", value_parser = parse_key)]
    end: Option<Key>,

    /// How the file is written
    #[arg(long, value_name = "FORMAT", default_value = "ndjson")]
    format: Format,

    /// Of a table: a column for each member of the documents. The range is read twice
    #[arg(long)]
    columns: bool,

    #[command(flatten)]
    dialect: DialectArgs,

    /// Of a table: begin with a byte order mark, by which Excel knows UTF-8 [default: where the delimiter is a semicolon]
    #[arg(long)]
    bom: bool,

    /// Write documents that have line breaks without them, for jq and people; otherwise they are base64, and come back byte for byte
    #[arg(long, conflicts_with = "with_metadata")]
    compact: bool,

    /// Keep version, revision and times too; `import --with-metadata` restores them into an empty store
    #[arg(long, conflicts_with = "format")]
    with_metadata: bool,

    /// Go on with an export to this file that broke off
    #[arg(long, conflicts_with = "force")]
    resume: bool,

    /// Replace the file if it is there, or begin again with one that broke off; the old file stays until the new one is whole
    #[arg(long)]
    force: bool,

    /// Read everything, and write nothing
    #[arg(long, conflicts_with_all = ["resume", "force"])]
    dry_run: bool,

    /// How progress is shown on stderr
    #[arg(long, value_name = "FORM", default_value = "auto")]
    progress: Shown,

    #[command(flatten)]
    patience: RetryArgs,

    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Lines of JSON
    Ndjson,
    /// A table for spreadsheets. Texts that one would run as formulas, or convert, get an apostrophe, which `import` takes away
    Csv,
}

impl Export {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let has_table_option = self.columns || self.bom || self.dialect != DialectArgs::default();
        ensure!(self.format == Format::Csv || !has_table_option, "--columns, --delimiter, --decimal and --bom need --format csv");
        ensure!(self.format != Format::Csv || !self.compact, "--compact is for lines of JSON; a table shows documents as they are");
        let client = self.server.client()?;
        check(&client).await?;
        let Place { target, part, reached } = self.place(client.url())?;
        let after = reached.after()?;
        if let Some(after) = &after {
            writeln!(io::stderr(), "going on after the key {after:?}")?;
        } else if self.resume {
            writeln!(io::stderr(), "no export to this file broke off: beginning at its start")?;
        }
        let progress = Progress::start(self.shown(), Items::Entries, Total::Unknown, reached.amount());
        let reached = Arc::new(Mutex::new(reached));
        let query =
            PageQuery { start: self.start.clone(), end: self.end.clone(), after, prefix: self.prefix.clone(), ..PageQuery::default() };
        let (outage, client) = Outage::new(client, self.patience, progress.teller());
        let part = part.map(Arc::new);
        let mut transfer = Transfer::new(client, query, outage, progress, Arc::clone(&reached), part.clone());
        let ended = self.write(&mut transfer, target, reached).await;
        self.conclude(ended, &transfer.end().await, part.as_deref())
    }

    async fn write(&self, transfer: &mut Transfer, target: Target, reached: Arc<Mutex<Reached>>) -> anyhow::Result<PassEnd> {
        if self.columns && reached.lock().columns.is_none() {
            let (columns, PassEnd::Complete) = transfer.pass(Columns::default(), Columns::survey).await? else {
                return Ok(PassEnd::Interrupted);
            };
            reached.lock().columns = Some(columns.names().to_vec());
        }
        let form = self.form(reached.lock().columns.clone());
        let (sink, end) = transfer.pass(Sink::new(target, self.compression(), form, reached), Sink::write).await?;
        spawn_blocking(move || sink.finish()).await.context("the thread that writes ended")??;
        Ok(end)
    }

    fn form(&self, columns: Option<Vec<String>>) -> Form {
        let delimiter = self.dialect.delimiter.unwrap_or(b',');
        match self.format {
            Format::Csv => Form::Rows(Table {
                delimiter,
                decimal: self.dialect.decimal(delimiter),
                has_mark: self.bom || delimiter == b';',
                columns: columns.map(Columns::of),
            }),
            Format::Ndjson if self.with_metadata => Form::Entries,
            Format::Ndjson if self.compact => Form::CompactValues,
            Format::Ndjson => Form::Values,
        }
    }

    /// The options that an export which goes on must have too.
    fn layout(&self) -> String {
        let flags = [(self.columns, " --columns"), (self.bom, " --bom"), (self.compact, " --compact")];
        let mut layout: String = flags.into_iter().filter_map(|(is_given, flag)| is_given.then_some(flag)).collect();
        layout.extend(self.dialect.delimiter.map(|sign| format!(" --delimiter {:?}", char::from(sign))));
        layout.extend(self.dialect.decimal.map(|decimal| format!(" --decimal {}", decimal.sign())));
        layout
    }

    fn conclude(&self, ended: anyhow::Result<PassEnd>, reached: &Reached, part: Option<&Part>) -> anyhow::Result<Exit> {
        let broke_off = || stopped(reached, part);
        let end = ended
            .map_err(|error| if is_closed_pipe(&error) { error } else { CliError::again(&error, format!("{error:#}; {}", broke_off())) })?;
        if end == PassEnd::Interrupted {
            writeln!(io::stderr(), "interrupted; {}", broke_off())?;
            return Ok(Exit::Killed);
        }
        part.map_or(Ok(()), Part::become_whole)?;
        let done = if self.dry_run { "would be exported" } else { "exported" };
        self.say(&format!("{} {done}", output::entries(reached.entries)))?;
        Ok(Exit::Ok)
    }

    /// The summary goes where the entries do not.
    fn say(&self, text: &str) -> io::Result<()> {
        if self.to_stdout() && !self.dry_run { writeln!(io::stderr(), "{text}") } else { writeln!(io::stdout(), "{text}") }
    }

    /// A bar would be drawn between the entries where they are shown themselves.
    fn shown(&self) -> Shown {
        let shows_entries = self.to_stdout() && !self.dry_run && output::to_terminal();
        if self.progress == Shown::Auto && shows_entries { Shown::None } else { self.progress }
    }

    fn to_stdout(&self) -> bool {
        self.file.as_ref().is_none_or(|file| file.as_os_str() == "-")
    }

    fn compression(&self) -> Compression {
        self.file.as_deref().map_or(Compression::None, Compression::of_path)
    }

    /// Where to write, and how far that is already.
    fn place(&self, server: &str) -> anyhow::Result<Place> {
        let whole = |target| Ok(Place { target, part: None, reached: Reached::default() });
        let file = match &self.file {
            _ if self.dry_run => return whole(Target::Nothing),
            Some(file) if !self.to_stdout() => file,
            _ => {
                ensure!(!self.resume, "--resume goes on with a file; name it");
                return whole(Target::Stdout(io::stdout()));
            }
        };
        if is_device(file) {
            // It takes what it is given, and is there before.
            ensure!(!self.resume, "{} is no file that could be gone on with; leave out --resume", file.display());
            let opened = OpenOptions::new().write(true).open(file);
            return whole(Target::File(opened.with_context(|| format!("can't write {}", file.display()))?));
        }
        let begin = match (self.resume, self.force) {
            (true, _) => Begin::Resume,
            (_, true) => Begin::Replace,
            _ => Begin::New,
        };
        let key = |key: &Option<Key>| key.as_ref().map(|key| key.as_str().to_owned());
        let plan = Plan {
            server: server.to_owned(),
            prefix: self.prefix.clone(),
            start: key(&self.start),
            end: key(&self.end),
            with_metadata: self.with_metadata,
            compression: self.compression().as_str().to_owned(),
            is_table: self.format == Format::Csv,
            layout: self.layout(),
        };
        let (part, target, reached) = Part::begin(file, begin, plan)?;
        Ok(Place { target: Target::File(target), part: Some(part), reached })
    }
}

/// Where an export goes.
struct Place {
    target: Target,
    part: Option<Part>,
    reached: Reached,
}

fn is_device(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// How far an export came that broke off, and what can be done. What is of no use is removed.
fn stopped(reached: &Reached, part: Option<&Part>) -> String {
    let entries = output::entries(reached.entries);
    let Some(part) = part else { return format!("the export stopped after {entries}; start it again") };
    let reached = part.break_off(reached);
    if reached.entries == 0 {
        part.remove();
        return "the export stopped before its first entry was written; start it again".into();
    }
    format!(
        "the export stopped after {}, which are in {}; go on with the same command and --resume (in place of --force, if that is there)",
        output::entries(reached.entries),
        part.path().display()
    )
}
