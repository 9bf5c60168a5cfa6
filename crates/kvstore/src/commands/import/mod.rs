//! `kvstore import`: parses the options, runs the import with `kvstore_transfer`, and prints the
//! result.

mod redis_args;
mod row_args;

use std::{
    io::Write,
    path::{Path, PathBuf},
};

use clap::{
    Args, ValueEnum,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use encoding_rs::Encoding;
use kvstore_transfer::{
    ImportFormat, ImportOutcome, ImportReport, ImportTotals, Loss, ProgressTotal, ProgressUnit,
    SourceChanges,
};

use self::{redis_args::RedisArgs, row_args::RowArgs};
use super::transfer_frontend::{TerminalFrontend, explain_transfer};
use crate::{
    client_args::{
        server::{ServerArgs, check_connection},
        transfer::RetryArgs,
    },
    error::{FatalError, RequestError},
    exit::Exit,
    settings,
    terminal::{
        output::{self, OutputArgs},
        progress::{ProgressMode, TerminalProgress},
        streams,
    },
};

/// Import entries from JSON, CSV, etcd, Consul, a Redis server or a Redis dump
///
/// Each NDJSON line has a `key` and a `value`, and optionally `"encoding": "base64"` and either
/// `ttl` in seconds or `expires_at`. A CSV file needs the columns `key` and `value` unless you use
/// `--key`. Input compressed with gzip or zstd is detected by name or content. The import stops
/// with exit code 2 at an invalid entry, and at one that would lose data, such as a repeated key.
/// A regular file is checked first, so none of it is stored in that case.
///
/// A line with `append` instead of `value` adds elements to a collection. `kvstore export` writes
/// such lines for large collections.
#[derive(Debug, Args)]
pub(super) struct ImportCommand {
    /// Input file, or `-` for stdin
    ///
    /// Input from a pipe is stored as it arrives. However, a JSON object at its start can be either
    /// a map of keys to values or the first of many rows. Before importing it as a map, the command
    /// therefore checks the whole input, which it buffers in a temporary file.
    #[arg(required_unless_present = "from_redis")]
    file: Option<PathBuf>,

    /// Input format [default: detected from the content]
    ///
    /// The CSV importer skips empty rows. With a warning, it also skips repeated headers and up to
    /// 99 title rows above the header. A row above the header that looks like data is rejected.
    /// The importer trims spaces around a key unless it is quoted. It trims other cells only if the
    /// header is also padded with spaces. An `expires_at` needs a time zone. Ambiguous dates such as
    /// `01/02/2026` are rejected.
    #[arg(long, value_name = "FORMAT", help_heading = "Input options")]
    format: Option<ImportFormatArg>,

    /// Text encoding of the input, such as `windows-1252`, `shift_jis` or `utf-16le`
    ///
    /// The labels are those of the WHATWG Encoding Standard. A byte order mark in the input takes
    /// precedence. Malformed text is an error in every encoding.
    #[arg(long, value_name = "LABEL", default_value = "utf-8", value_parser = parse_encoding)]
    #[arg(conflicts_with = "from_redis", help_heading = "Input options")]
    encoding: &'static Encoding,

    #[command(flatten)]
    rows: RowArgs,

    /// Store strings that contain valid JSON as JSON values
    #[arg(long = "json", help_heading = "Input options")]
    parses_json_strings: bool,

    /// Import the keys of this Redis server instead of a file
    ///
    /// If the URL ends in a database number, the import copies only that database. Otherwise, it
    /// copies all databases. Every key keeps its database, type and expiry time.
    ///
    /// Put the password in the variable `REDISCLI_AUTH`, because other local users can see the URL.
    ///
    /// For `rediss://` URLs, the certificates in `--ca-file` are also trusted. If the Redis server
    /// belongs to a cluster with several masters, the command exits with code 2, because it reads
    /// only one server. In that case, run the import once for each master with
    /// `--accept-loss other-masters`.
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "format", "with_metadata"], help_heading = "Input options")]
    from_redis: Option<String>,

    /// Keep copying the keys that change in Redis, until you press Ctrl-C
    ///
    /// The import also copies deletions and changed TTLs, and it prints its backlog. Stop the programs
    /// that write to Redis, and then press Ctrl-C or send SIGTERM. The import makes a last pass, and
    /// exits with code 0 if the copy is complete. A second signal aborts it. It stops if
    /// another program writes one of its keys in kvstore, or if Redis restarts.
    #[arg(long, requires = "from_redis", conflicts_with_all = ["file", "dry_run"], help_heading = "Input options")]
    pub(super) follow: bool,

    /// Accept a copy that may be outdated because Redis changes during the import
    ///
    /// Without this flag, such an import exits with code 2. With `--follow`, only the changes after
    /// Ctrl-C count.
    #[arg(long, requires = "from_redis", conflicts_with = "file", help_heading = "Input options")]
    allow_changes: bool,

    /// Import only the keys of a Redis server or dump that match this glob pattern
    #[arg(long = "match", value_name = "PATTERN", help_heading = "Input options")]
    pattern: Option<String>,

    #[command(flatten)]
    redis: RedisArgs,

    /// Restore the metadata from `export --with-metadata` into an empty store
    ///
    /// Each entry needs `version`, `created_at` and `updated_at`. An entry without a `revision`,
    /// such as a row from another database, gets its version as its revision.
    ///
    /// If the export comes from a newer version and contains unknown fields, the import stops,
    /// unless `--accept-loss extra-fields` lets it drop those fields.
    #[arg(long, help_heading = "Input options")]
    with_metadata: bool,

    /// Resume an interrupted import from its state file
    ///
    /// An import records its progress in `FILE.import-state` and deletes that state file when it
    /// finishes. If the state file exists, idempotency keys ensure that no batch is applied twice.
    /// Without a state file, `--resume` imports everything again. Resuming later does not extend an
    /// entry's `expires_at` time, so entries that have expired in the meantime are skipped. If the
    /// outcome of a batch is unknown, the import can be resumed for 23 hours.
    #[arg(long)]
    resume: bool,

    /// State file for `--resume` [default: the input's name plus `.import-state`, or none for
    /// stdin]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,

    /// Validate the input without storing anything
    ///
    /// With `--from-redis`, also name the commands that Redis has served and kvstore lacks.
    #[arg(long, conflicts_with_all = ["resume", "state"])]
    dry_run: bool,

    /// Skip the entries that cannot be stored, and exit with 0
    #[arg(long)]
    skip_invalid: bool,

    /// Store entries although that loses or guesses this, and print a warning
    ///
    /// Separate several names with commas.
    #[arg(long, value_name = "LOSS", value_delimiter = ',', value_parser = loss_parser())]
    accept_loss: Vec<Loss>,

    /// How to report progress on stderr
    ///
    /// The report estimates the remaining time only if the total is known, which is the case for
    /// imports from a file or Redis.
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    retry_args: RetryArgs,

    #[command(flatten)]
    server: ServerArgs,
}

/// The format of an import file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ImportFormatArg {
    /// One JSON object per line, as written by `kvstore export`, or an array of such objects
    Ndjson,
    /// The output of `etcdctl get --prefix "" -w json`
    Etcd,
    /// The output of `consul kv export`, or the response to `/v1/kv/?recurse`
    Consul,
    /// One JSON object that maps keys to values
    Map,
    /// CSV with a header row, or tab-separated text from a spreadsheet
    Csv,
    /// The tab-separated output of PostgreSQL's `COPY`, with a header
    Postgres,
    /// The tab-separated output of `mysql --batch` or `INTO OUTFILE`, with a header
    Mysql,
    /// Tab-separated text without quotes or escapes, as from `sqlite3 -header -tabs`
    Tsv,
}

/// Another import would not delete the copies of the keys that Redis has lost in the meantime.
const START_OVER: &str = "delete the copied keys before you run the import again";

impl ImportCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        if let Some(url) = &self.from_redis {
            settings::check_secret("the Redis URL", url.trim())?;
        }

        let import = self.options();
        let frontend = TerminalFrontend(self.progress);
        let source = import.open()?;

        if self.dry_run {
            let totals = import.dry_run(source, &frontend, kvstore_resp::supports_command).await?;
            report_dry_run(totals, &self.output_args)?;
            return Ok(if self.is_success(&totals) { Exit::Ok } else { Exit::Error });
        }

        let client = self.server.client()?;
        check_connection(&client).await?;
        let report = import.run(source, client, &frontend).await.map_err(explain_transfer)?;
        self.finish(report)
    }

    fn options(&self) -> kvstore_transfer::ImportOptions {
        kvstore_transfer::ImportOptions {
            file: self.file.clone(),
            format: self.format.map(|format| match format {
                ImportFormatArg::Ndjson => ImportFormat::Ndjson,
                ImportFormatArg::Etcd => ImportFormat::Etcd,
                ImportFormatArg::Consul => ImportFormat::Consul,
                ImportFormatArg::Map => ImportFormat::Map,
                ImportFormatArg::Csv => ImportFormat::Csv,
                ImportFormatArg::Postgres => ImportFormat::Postgres,
                ImportFormatArg::Mysql => ImportFormat::Mysql,
                ImportFormatArg::Tsv => ImportFormat::Tsv,
            }),
            encoding: self.encoding,
            rows: (&self.rows).into(),
            detects_documents: self.parses_json_strings,
            from_redis: self.from_redis.clone(),
            redis_password: settings::variable("REDISCLI_AUTH"),
            source_changes: self.source_changes(),
            pattern: self.pattern.clone(),
            keeps_extra_keys: self.redis.keep_extra_keys,
            ca_file: self.server.ca_file().map(Path::to_owned),
            with_metadata: self.with_metadata,
            resume: self.resume,
            state: self.state.clone(),
            skip_invalid: self.skip_invalid,
            accepted_losses: self.accept_loss.clone(),
            retry_for: self.retry_args.duration(),
        }
    }

    fn source_changes(&self) -> SourceChanges {
        if self.follow {
            SourceChanges::Follow { retry_for: self.retry_args.duration() }
        } else if self.allow_changes || self.dry_run {
            SourceChanges::Ignore
        } else {
            SourceChanges::Detect
        }
    }

    const fn is_success(&self, totals: &ImportTotals) -> bool {
        totals.refused == 0 && (totals.skipped == 0 || self.skip_invalid)
    }

    fn finish(&self, report: ImportReport) -> anyhow::Result<Exit> {
        let retry_hint = if report.can_resume {
            "to continue, run the same command with --resume"
        } else if self.follow && report.stored_totals.entries > 0 {
            "another import would overwrite each key that Redis has"
        } else {
            "it is safe to run the import again"
        };

        match report.outcome {
            Ok(ImportOutcome::Done(totals)) => {
                let exit = self.report_done(totals)?;
                match report.missed_change {
                    Some(change) if !self.allow_changes => self.report_change(&change),
                    _ => Ok(exit),
                }
            }
            Ok(ImportOutcome::Interrupted(totals)) => self.report_interrupted(totals, retry_hint),
            Err(error) => {
                let error = explain_transfer(error);
                let stored = entries_were(report.stored_totals.entries);
                let message =
                    format!("{error:#}; the import stopped after {stored} stored; {retry_hint}");
                Err(RequestError::with_message(&error, message))
            }
        }
    }

    fn report_done(&self, totals: ImportTotals) -> anyhow::Result<Exit> {
        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({
                "lines": totals.lines,
                "entries": totals.entries,
                "skipped": totals.skipped,
                "expired": totals.expired,
            }))?;
        } else {
            writeln!(streams::stdout(), "{}", summary(&totals))?;
        }

        if totals.cached > 0 {
            let entries = output::counted(totals.cached, "entry is", "entries are");
            let notice = format!("{entries} under a --cache-prefix, so the server may evict them");
            TerminalProgress::start(self.progress, ProgressUnit::Entries, ProgressTotal::Unknown)
                .printer()
                .print(&notice);
        }

        if self.is_success(&totals) {
            return Ok(Exit::Ok);
        }

        writeln!(
            streams::stderr(),
            "some of the input could not be stored; use --skip-invalid to ignore such entries"
        )?;
        Ok(Exit::Error)
    }

    fn report_change(&self, change: &str) -> anyhow::Result<Exit> {
        let (period, remedy) = if self.follow {
            ("the last pass", "stop all programs that write to Redis before you press Ctrl-C")
        } else {
            ("the import", "stop the programs that write to Redis or use --follow")
        };

        writeln!(
            streams::stderr(),
            "the copy may differ from Redis, because {change} during {period}; {START_OVER}, and \
             then {remedy}. To accept such changes, use --allow-changes"
        )?;
        Ok(Exit::Error)
    }

    fn report_interrupted(&self, totals: ImportTotals, retry_hint: &str) -> anyhow::Result<Exit> {
        let stored = entries_were(totals.entries);
        let message = format!("interrupted after {stored} stored; {retry_hint}");
        // With JSON output, an error is printed as a JSON document.
        if self.output_args.is_json() {
            return Err(FatalError::new(Exit::Interrupted, message).into());
        }

        writeln!(streams::stderr(), "{message}")?;
        Ok(Exit::Interrupted)
    }
}

/// Formats a count as "1 entry was" or "2 entries were".
fn entries_were(entries: u64) -> String {
    output::counted(entries, "entry was", "entries were")
}

/// Returns a one-line summary of the import.
fn summary(totals: &ImportTotals) -> String {
    let mut text = format!("{} stored", output::entries(totals.entries));
    if totals.skipped > 0 {
        text.push_str(&format!(", {} skipped", totals.skipped));
    }
    if totals.expired > 0 {
        text.push_str(&format!(", {} had expired", totals.expired));
    }
    text
}

/// Prints the totals of a dry run.
fn report_dry_run(totals: ImportTotals, output_args: &OutputArgs) -> anyhow::Result<()> {
    let ImportTotals { lines, entries, skipped, expired, .. } = totals;
    if output_args.is_json() {
        output::print_json_line(&serde_json::json!({
            "lines": lines,
            "entries": entries,
            "skipped": skipped,
            "expired": expired,
            "dry_run": true,
        }))?;
    } else {
        let read = totals.entries_read();
        writeln!(
            streams::stdout(),
            "{read} read: {entries} would be stored, {expired} had expired, {skipped} can't be \
             stored"
        )?;
    }
    Ok(())
}

fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("unknown encoding; use a label such as windows-1252, shift_jis or utf-16le")
}

fn loss_parser() -> impl TypedValueParser<Value = Loss> {
    let names = Loss::ALL.map(|loss| PossibleValue::new(loss.name()).help(loss.help()));
    PossibleValuesParser::new(names).try_map(|name| {
        Loss::ALL.into_iter().find(|loss| loss.name() == name).ok_or("unknown loss")
    })
}
