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

pub use self::paging::PassEnd;
use self::{
    columns::Columns,
    paging::Transfer,
    part::{Begin, Part},
    sink::{Form, Sink, Target},
    state::{Plan, Reached},
    table::Table,
};
use crate::{
    amount::Total, compression::Compression, frontend::Frontend, retry::Outage, table::Dialect,
    wording,
};

/// The options of an export. Call [`Export::validate`], [`Export::place`] and [`Export::run`] in that order.
#[derive(Debug)]
pub struct Export {
    /// The output file. `None` or `-` selects standard output.
    pub file: Option<PathBuf>,
    pub prefix: Option<String>,
    /// The first key of the range, inclusive.
    pub start: Option<Key>,
    /// The last key of the range, inclusive.
    pub end: Option<Key>,
    pub format: Format,
    /// Writes one CSV column for each member of the JSON documents.
    pub columns: bool,
    pub dialect: Dialect,
    /// Starts a CSV file with a byte order mark.
    pub bom: bool,
    /// Removes line breaks from JSON documents instead of encoding them as base64.
    pub compact: bool,
    /// Includes versions, revisions and timestamps.
    pub with_metadata: bool,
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
pub enum Format {
    Ndjson,
    Csv,
}

impl Export {
    /// Checks that the options are compatible with the format.
    ///
    /// # Errors
    /// Fails if an option does not apply to the format.
    pub fn validate(&self) -> anyhow::Result<()> {
        let has_table_option = self.columns || self.bom || self.dialect != Dialect::default();
        ensure!(
            self.format == Format::Csv || !has_table_option,
            "--columns, --delimiter, --decimal and --bom need --format csv"
        );
        ensure!(
            self.format != Format::Csv || !self.compact,
            "--compact is for lines of JSON; a table shows documents as they are"
        );
        Ok(())
    }

    /// Writes the range to `place`. The caller must then complete or abandon the output through the returned [`Exported`].
    ///
    /// # Errors
    /// Fails if the saved state is invalid. Later failures are returned in the inner result, and a failed request is a plain
    /// [`kvstore_client::ClientError`].
    pub async fn run(
        &self,
        place: Place,
        client: Client,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<(anyhow::Result<PassEnd>, Exported)> {
        let Place { target, part, reached } = place;
        let after = reached.after()?;
        let progress = frontend.start_progress(Total::Unknown, reached.amount());
        let reached = Arc::new(Mutex::new(reached));
        let query = PageQuery {
            start: self.start.clone(),
            end: self.end.clone(),
            after,
            prefix: self.prefix.clone(),
            ..PageQuery::default()
        };
        let (outage, client) = Outage::new(client, self.retry_for, progress.teller());
        let part = part.map(Arc::new);
        let mut transfer = Transfer::new(
            client,
            query,
            frontend,
            outage,
            progress,
            Arc::clone(&reached),
            part.clone(),
        );
        let ended = self.write(&mut transfer, target, reached).await;
        Ok((ended, Exported { reached: transfer.end().await, part }))
    }

    async fn write(
        &self,
        transfer: &mut Transfer<'_>,
        target: Target,
        reached: Arc<Mutex<Reached>>,
    ) -> anyhow::Result<PassEnd> {
        if self.columns && reached.lock().columns.is_none() {
            let (columns, PassEnd::Complete) =
                transfer.pass(Columns::default(), Columns::survey).await?
            else {
                return Ok(PassEnd::Interrupted);
            };
            reached.lock().columns = Some(columns.names().to_vec());
        }
        let form = self.form(reached.lock().columns.clone());
        let (sink, end) = transfer
            .pass(Sink::new(target, self.compression(), form, reached), Sink::write)
            .await?;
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
        let flags =
            [(self.columns, " --columns"), (self.bom, " --bom"), (self.compact, " --compact")];
        let mut layout: String =
            flags.into_iter().filter_map(|(is_given, flag)| is_given.then_some(flag)).collect();
        layout.extend(
            self.dialect.delimiter.map(|sign| format!(" --delimiter {:?}", char::from(sign))),
        );
        layout.extend(self.dialect.decimal.map(|decimal| format!(" --decimal {}", decimal.sign())));
        layout
    }

    /// Returns whether the output is standard output.
    pub fn to_stdout(&self) -> bool {
        self.file.as_ref().is_none_or(|file| file.as_os_str() == "-")
    }

    fn compression(&self) -> Compression {
        self.file.as_deref().map_or(Compression::None, Compression::of_path)
    }

    /// Where to write, and how far that is already.
    ///
    /// # Errors
    /// Fails if the file cannot be created, or if there is an earlier export that the options do not allow to replace or resume.
    pub fn place(&self, server: &str) -> anyhow::Result<Place> {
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
            ensure!(
                !self.resume,
                "{} is no file that could be gone on with; leave out --resume",
                file.display()
            );
            let opened = OpenOptions::new().write(true).open(file);
            return whole(Target::File(
                opened.with_context(|| format!("can't write {}", file.display()))?,
            ));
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
pub struct Place {
    target: Target,
    part: Option<Part>,
    reached: Reached,
}

impl Place {
    /// Returns the last key that an interrupted export wrote, if this export resumes one.
    ///
    /// # Errors
    /// Fails if the saved key is invalid.
    pub fn after(&self) -> anyhow::Result<Option<Key>> {
        self.reached.after()
    }
}

/// The output of an export that has stopped writing.
pub struct Exported {
    reached: Reached,
    part: Option<Arc<Part>>,
}

impl Exported {
    /// Returns the number of entries written.
    pub const fn entries(&self) -> u64 {
        self.reached.entries
    }

    /// Gives the partial file its final name.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed.
    pub fn become_whole(&self) -> anyhow::Result<()> {
        self.part.as_deref().map_or(Ok(()), Part::become_whole)
    }

    /// Saves the state of an incomplete export, and returns a message that explains how to continue.
    pub fn break_off(&self) -> String {
        stopped(&self.reached, self.part.as_deref())
    }
}

fn is_device(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// How far an export came that broke off, and what can be done. What is of no use is removed.
fn stopped(reached: &Reached, part: Option<&Part>) -> String {
    let entries = wording::entries(reached.entries);
    let Some(part) = part else {
        return format!("the export stopped after {entries}; start it again");
    };
    let reached = part.break_off(reached);
    if reached.entries == 0 {
        part.remove();
        return "the export stopped before its first entry was written; start it again".into();
    }
    format!(
        "the export stopped after {}, which are in {}; go on with the same command and --resume (in place of --force, if that is there)",
        wording::entries(reached.entries),
        part.path().display()
    )
}
