//! `kvstore export`: parses the options, runs the export with `kvstore_transfer`, and prints the result.

use std::{
    io::{self, Write},
    path::PathBuf,
};

use clap::{Args, ValueEnum};
use kvstore_transfer::{ExportFormat, Exported, PassEnd};
use kvstore_types::Key;

use super::transfer_frontend::{TerminalFrontend, explain_transfer};
use crate::{
    client_args::{
        server::{Server, check, parse_key},
        transfer::{DialectArgs, RetryArgs},
    },
    error::{CliError, is_closed_pipe},
    exit::Exit,
    terminal::{output, progress::Shown},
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
        let export = self.options();
        export.validate()?;
        let client = self.server.client()?;
        check(&client).await?;
        let place = export.place(client.url())?;
        let after = place.after()?;
        if let Some(after) = &after {
            writeln!(io::stderr(), "going on after the key {after:?}")?;
        } else if self.resume {
            writeln!(io::stderr(), "no export to this file broke off: beginning at its start")?;
        }
        let (ended, exported) = export.run(place, client, &TerminalFrontend(self.shown(&export))).await?;
        self.conclude(ended, &exported, &export)
    }

    fn options(&self) -> kvstore_transfer::Export {
        kvstore_transfer::Export {
            file: self.file.clone(),
            prefix: self.prefix.clone(),
            start: self.start.clone(),
            end: self.end.clone(),
            format: match self.format {
                Format::Ndjson => ExportFormat::Ndjson,
                Format::Csv => ExportFormat::Csv,
            },
            columns: self.columns,
            dialect: self.dialect.into(),
            bom: self.bom,
            compact: self.compact,
            with_metadata: self.with_metadata,
            resume: self.resume,
            force: self.force,
            dry_run: self.dry_run,
            retry_for: self.patience.duration(),
        }
    }

    fn conclude(&self, ended: anyhow::Result<PassEnd>, exported: &Exported, export: &kvstore_transfer::Export) -> anyhow::Result<Exit> {
        let broke_off = || exported.break_off();
        let end = ended
            .map_err(explain_transfer)
            .map_err(|error| if is_closed_pipe(&error) { error } else { CliError::again(&error, format!("{error:#}; {}", broke_off())) })?;
        if end == PassEnd::Interrupted {
            writeln!(io::stderr(), "interrupted; {}", broke_off())?;
            return Ok(Exit::Killed);
        }
        exported.become_whole()?;
        let done = if self.dry_run { "would be exported" } else { "exported" };
        self.say(export, &format!("{} {done}", output::entries(exported.entries())))?;
        Ok(Exit::Ok)
    }

    /// The summary goes where the entries do not.
    fn say(&self, export: &kvstore_transfer::Export, text: &str) -> io::Result<()> {
        if export.to_stdout() && !self.dry_run { writeln!(io::stderr(), "{text}") } else { writeln!(io::stdout(), "{text}") }
    }

    /// A bar would be drawn between the entries where they are shown themselves.
    fn shown(&self, export: &kvstore_transfer::Export) -> Shown {
        let shows_entries = export.to_stdout() && !self.dry_run && output::to_terminal();
        if self.progress == Shown::Auto && shows_entries { Shown::None } else { self.progress }
    }
}
