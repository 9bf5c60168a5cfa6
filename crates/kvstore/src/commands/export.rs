//! `kvstore export`: parses the options, runs the export with `kvstore_transfer`, and prints the
//! result.

use std::{
    io::{self, Write},
    path::PathBuf,
};

use anyhow::ensure;
use clap::{Args, ValueEnum};
use kvstore_client::ClientError;
use kvstore_transfer::{ExportFormat, ExportOutput, PassOutcome};
use kvstore_types::Key;

use super::transfer_frontend::{TerminalFrontend, explain_transfer};
use crate::{
    client_args::{
        server::{ServerArgs, check_connection, parse_key},
        transfer::{DialectArgs, RetryArgs},
    },
    error::{RequestError, is_closed_pipe},
    exit::Exit,
    terminal::{output, progress::ProgressMode, streams},
};

/// The status with which the server reports data that it cannot read.
const INTERNAL_SERVER_ERROR: u16 = 500;

/// Export entries as NDJSON, CSV or Redis commands
///
/// Each NDJSON line has a `key` and a `value`, plus `expires_at` for entries that expire. A binary
/// value has `"encoding": "base64"`. So does a JSON document with a line break, even just a final
/// one, unless you pass `--compact`.
///
/// The export reads one snapshot of the store, so other programs can keep writing. Exit code 0 means
/// that the output has all data of the range as it was at that moment. If the format cannot hold some
/// data, the command keeps the output and exits with 2.
///
/// Lists, sets, sorted sets and streams that have grown past 128 elements or 4 KiB are exported
/// last, as lines with an `append` field. CSV cannot hold these large collections, so a CSV export
/// fails if its range contains one. The same is true of a hash with field TTLs. Its lines also have
/// an `append` field, in which a field's expiry time follows its value.
#[derive(Debug, Args)]
pub(super) struct ExportCommand {
    /// Output file, or `-` for stdout [default: stdout]
    ///
    /// Files named `*.gz` or `*.zst` are compressed. The file has the suffix `.part` until it is
    /// complete.
    file: Option<PathBuf>,

    /// Export only keys with this prefix
    #[arg(long, short, value_name = "PREFIX", help_heading = "Key range options")]
    prefix: Option<String>,

    /// First key of the range (inclusive)
    #[arg(long, value_name = "KEY", value_parser = parse_key, help_heading = "Key range options")]
    start: Option<Key>,

    /// Last key of the range (inclusive)
    #[arg(long, value_name = "KEY", value_parser = parse_key, help_heading = "Key range options")]
    end: Option<Key>,

    /// Output format
    ///
    /// A CSV export puts an apostrophe before strings that a spreadsheet would run as formulas.
    /// Formulas begin with `=`, `+`, `-`, `@` or their full-width forms. These characters are also
    /// escaped after `,`, `;`, `|`, a tab or a line break, because a program that assumes another
    /// separator would start a new cell there.
    #[arg(long, value_name = "FORMAT", default_value = "ndjson")]
    format: ExportFormatArg,

    /// Write a CSV column for each field of the JSON values
    ///
    /// Only the first 1,000 field names in the export get a column. The `kv:value` column holds
    /// values that are not JSON objects. A JSON object is also written to `kv:value` in full if one
    /// of its fields has no column or exceeds Excel's limit of 32,767 characters per cell. An
    /// object that is reimported from columns has its fields in column order, without whitespace.
    #[arg(long, help_heading = "CSV options")]
    columns: bool,

    #[command(flatten)]
    dialect: DialectArgs,

    /// Write a byte order mark so that Excel detects UTF-8 [default: on if the delimiter is a
    /// semicolon]
    #[arg(long, help_heading = "CSV options")]
    bom: bool,

    /// Remove line breaks from JSON values
    ///
    /// Without this option, JSON values that contain line breaks are encoded as base64 so that an
    /// import restores them byte for byte.
    #[arg(long, conflicts_with = "with_metadata")]
    compact: bool,

    /// Include versions, revisions and timestamps for `import --with-metadata`
    #[arg(long, conflicts_with = "format")]
    with_metadata: bool,

    /// Skip and list corrupt or unreadable data, keep the rest, and exit with 2
    ///
    /// The export lists each key, range of keys or part of a collection that it skips on stderr. If
    /// it has skipped nothing, it exits with code 0. This option implies `--allow-changes`.
    #[arg(long)]
    skip_unreadable: bool,

    /// Read page by page instead of from a snapshot, so the output may match no single moment
    ///
    /// The output still has every key that exists for the whole export. It can lack a key that is
    /// renamed or an element that is moved, and can have only some writes of a batch. Such an export
    /// continues where it has stopped after a failure. A store on Citus requires this option.
    #[arg(long)]
    allow_changes: bool,

    /// Resume an interrupted export to the same file
    ///
    /// With `--allow-changes`, the export continues from the progress in `FILE.export-state`, even if
    /// it is compressed. Otherwise, it starts over with a new snapshot.
    #[arg(long, conflicts_with = "force")]
    resume: bool,

    /// Overwrite an existing file, or restart an interrupted export
    ///
    /// The old file is kept until the new one is complete.
    #[arg(long)]
    force: bool,

    /// Read all entries without writing any output
    #[arg(long, conflicts_with_all = ["resume", "force"])]
    dry_run: bool,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    retry_args: RetryArgs,

    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExportFormatArg {
    /// One JSON object per line
    Ndjson,
    /// CSV for spreadsheets. Strings that a spreadsheet would evaluate or convert are escaped with
    /// an apostrophe, which `import` removes
    Csv,
    /// Redis commands for `redis-cli --pipe`, which recreate what Redis clients see
    Resp,
}

impl ExportCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let export = self.options();
        export.validate()?;

        let client = self.server.client()?;
        check_connection(&client).await?;

        let destination = export.open_destination(client.url())?;
        if let Some(resume_key) = destination.resume_key()? {
            writeln!(streams::stderr(), "resuming after the key {resume_key:?}")?;
        } else if self.resume && export.reads_snapshot() {
            writeln!(
                streams::stderr(),
                "only an export with --allow-changes can be continued; starting from the beginning"
            )?;
        } else if self.resume {
            writeln!(
                streams::stderr(),
                "found no interrupted export for this file; starting from the beginning"
            )?;
        }

        let frontend = TerminalFrontend(self.progress_mode(&export));
        let (result, exported) = export.run(destination, client, &frontend).await?;
        self.finish(result, &exported, &export)
    }

    fn options(&self) -> kvstore_transfer::ExportOptions {
        kvstore_transfer::ExportOptions {
            file: self.file.clone(),
            prefix: self.prefix.clone(),
            start: self.start.clone(),
            end: self.end.clone(),
            format: match self.format {
                ExportFormatArg::Ndjson => ExportFormat::Ndjson,
                ExportFormatArg::Csv => ExportFormat::Csv,
                ExportFormatArg::Resp => ExportFormat::Resp,
            },
            columns: self.columns,
            dialect: self.dialect.into(),
            bom: self.bom,
            compact: self.compact,
            with_metadata: self.with_metadata,
            skip_unreadable: self.skip_unreadable,
            allow_changes: self.allow_changes,
            resume: self.resume,
            force: self.force,
            dry_run: self.dry_run,
            retry_for: self.retry_args.duration(),
        }
    }

    /// Publishes a complete export and prints its summary, or suspends an incomplete export.
    fn finish(
        &self,
        result: anyhow::Result<PassOutcome>,
        exported: &ExportOutput,
        export: &kvstore_transfer::ExportOptions,
    ) -> anyhow::Result<Exit> {
        // The reader does not need any more entries, as in `kvstore export | head`.
        if export.to_stdout() && result.as_ref().is_err_and(is_closed_pipe) {
            return Ok(Exit::Ok);
        }

        let outcome = result.map_err(|error| suspend_after_error(error, exported))?;
        if outcome == PassOutcome::Interrupted {
            writeln!(streams::stderr(), "interrupted; {}", exported.suspend())?;
            return Ok(Exit::Interrupted);
        }

        exported.publish()?;
        let done = if self.dry_run { "would be exported" } else { "exported" };
        self.print_summary(export, &format!("{} {done}", output::entries(exported.entries())))?;

        let problems = problems(exported);
        ensure!(problems.is_empty(), "{}", problems.join(". In addition, "));
        Ok(Exit::Ok)
    }

    /// Prints the summary to stdout, or to stderr if the entries are written to stdout.
    fn print_summary(
        &self,
        export: &kvstore_transfer::ExportOptions,
        text: &str,
    ) -> io::Result<()> {
        if export.to_stdout() && !self.dry_run {
            writeln!(streams::stderr(), "{text}")
        } else {
            writeln!(streams::stdout(), "{text}")
        }
    }

    /// Returns the progress mode. The progress bar is disabled by default if the entries are
    /// printed to the terminal, because it would be mixed with them.
    fn progress_mode(&self, export: &kvstore_transfer::ExportOptions) -> ProgressMode {
        let shows_entries = export.to_stdout() && !self.dry_run && output::stdout_is_terminal();
        if self.progress == ProgressMode::Auto && shows_entries {
            ProgressMode::None
        } else {
            self.progress
        }
    }
}

/// Returns the reasons why a finished export is not an exact copy of its range.
fn problems(exported: &ExportOutput) -> Vec<String> {
    let mut problems: Vec<_> =
        exported.losses().map(|loss| format!("the export is incomplete: {loss}")).collect();
    if exported.has_skipped() {
        problems.push(
            "the export is incomplete because it skipped unreadable data; recover that data from a \
             backup"
                .to_owned(),
        );
    }
    problems
}

/// Suspends a failed export and adds its state to the error.
fn suspend_after_error(error: anyhow::Error, exported: &ExportOutput) -> anyhow::Error {
    let status = error.downcast_ref().and_then(ClientError::status);
    let advice = if status == Some(INTERNAL_SERVER_ERROR) {
        ". To save all readable data, add --skip-unreadable"
    } else {
        ""
    };

    let error = explain_transfer(error);
    let state = exported.suspend();
    RequestError::with_message(&error, format!("{error:#}; {state}{advice}"))
}
