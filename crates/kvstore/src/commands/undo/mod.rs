//! `kvstore undo`: restores a backup or an archive into a temporary store, and copies a prefix from
//! there to a running server. The crate `kvstore_undo` does the copying.

mod output;
mod source;

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use kvstore_archive::{HistoryId, PointInTime, format_time};
use kvstore_client::{Client, ClientError, PageQuery};
use kvstore_storage::Position;
use kvstore_transfer::read_libraries;
use kvstore_types::limits::REDIS_DATABASES;
use kvstore_undo::{KeyCopyError, RestoredStore, Undo, UndoMode, UndoReport, UndoSelection};

pub(super) use self::output::INCOMPLETE;
use self::{output::UndoTerminal, source::UndoSource};
use super::{key_args::KeySyntaxArgs, temporary_dir::TemporaryDir};
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    error::FatalError,
    exit::Exit,
    terminal::{
        output::{OutputArgs, counted},
        progress::ProgressMode,
    },
};

const HELP: &str = "Exit codes: 0 success; 1 the source has no key with the prefix; 2 invalid \
    usage, a missing or ambiguous point in time, or a rejected key or request; 3 the source or the \
    temporary directory is unusable; 4 the source is corrupt; 7 the server or the object storage is \
    unreachable; 130 interrupted by a signal.";

/// Copy deleted keys or a prefix from an archive or a backup into a running server
///
/// The command keeps keys that exist, deletes nothing, and never writes to the source. If it is
/// interrupted, run it again. The token needs the read and write permissions for the prefix.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct UndoCommand {
    /// Backup directory or archive location (`s3://BUCKET/PATH` or a directory)
    #[arg(value_name = "SOURCE")]
    from: PathBuf,

    /// Prefix of the keys to copy, or '' for all keys
    #[arg(long, short, value_name = "PREFIX", required_unless_present_any = ["database", "deleted_at", "functions"])]
    prefix: Option<String>,

    /// Copy only keys of this Redis database
    ///
    /// A prefix then refers to this database, unless it starts with `db1:` to `db15:`. For
    /// --into, `db0:` selects database 0.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..i64::from(REDIS_DATABASES)))]
    database: Option<u8>,

    /// Copy exactly the keys that these revisions deleted, with their last values
    ///
    /// The server logs the revision of each step of a bulk delete as `deleted_at`. Separate the
    /// revisions with commas. The source must be an archive.
    #[arg(long, value_name = "REVISIONS", value_delimiter = ',', conflicts_with = "at")]
    deleted_at: Vec<u64>,

    /// Copy the libraries of Redis functions
    ///
    /// Keys are then copied only if --prefix or --database selects them. A library that exists is
    /// kept, unless you add --overwrite. The token needs the admin permission, or the read and write
    /// permissions for all keys.
    #[arg(long, conflicts_with = "deleted_at")]
    functions: bool,

    /// Time (such as 2026-12-21T12:00:00Z) or revision of the archive to copy
    ///
    /// The server logs the revision before each bulk delete as `undo_at`.
    #[arg(long, value_name = "TIME|REVISION")]
    at: Option<PointInTime>,

    /// Store the keys with this prefix in place of --prefix, for example if a queue is in use again
    #[arg(long, value_name = "PREFIX")]
    into: Option<String>,

    /// Timeline (history) of the archive, as shown by `kvstore archive status` [default: the latest]
    #[arg(long, value_name = "ID")]
    history: Option<HistoryId>,

    /// Replace keys that exist with their earlier values, and make the server log that
    #[arg(long)]
    overwrite: bool,

    /// Count the keys without writing anything
    #[arg(long)]
    pub(super) dry_run: bool,

    /// Directory with room for a temporary copy of the whole store [default: the system's]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    syntax: KeySyntaxArgs,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl UndoCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let prefix = self.syntax.text(self.prefix.as_deref().unwrap_or_default())?;
        let into = self.syntax.optional_text(self.into.as_deref())?;
        let mut selection = UndoSelection::new(&prefix, into.as_deref(), self.database)?;

        // Report a wrong URL or token before the download.
        if self.copies_keys() {
            check_read_access(&client, &selection.into).await?;
        } else {
            read_libraries(&client).await.map_err(explain)?;
        }

        let temporary = TemporaryDir::create("kvstore-undo-", self.temp_dir.as_deref())?;
        let restored = self.source().restore(temporary.path()).await?;
        selection.deleted = restored.deleted_keys;

        let store = RestoredStore::open(temporary.path()).map_err(FatalError::from)?;
        let undo = Undo {
            source: &store,
            target: &client,
            keys: self.copies_keys().then_some(&selection),
            copies_libraries: self.functions,
            mode: self.mode(),
        };
        let exit = match undo.run(&UndoTerminal(self.progress)).await {
            Ok(report) => self.print_report(restored.position, &report),
            Err(error) => Err(explain_undo(error)),
        };

        store.close().await;
        exit
    }

    fn source(&self) -> UndoSource<'_> {
        UndoSource {
            from: &self.from,
            at: self.at,
            deleted_at: &self.deleted_at,
            history: self.history,
            progress: self.progress,
        }
    }

    /// Returns `false` if only the libraries are requested.
    const fn copies_keys(&self) -> bool {
        !self.functions || self.prefix.is_some() || self.database.is_some()
    }

    const fn mode(&self) -> UndoMode {
        UndoMode { overwrites: self.overwrite, is_dry_run: self.dry_run }
    }

    fn print_report(&self, source: Position, report: &UndoReport) -> anyhow::Result<Exit> {
        if report.is_empty() {
            let error = if self.copies_keys() {
                self.no_keys_error(source)
            } else {
                no_libraries_error(source)
            };
            return Err(error.into());
        }

        if self.output_args.is_json() {
            output::print_json(report, source, self.mode())?;
        } else {
            output::print_text(report, source, self.mode())?;
        }

        ensure!(
            report.failed == 0,
            "{} could not be copied; remove the cause, and copy each with --prefix KEY",
            counted(report.failed, "key", "keys")
        );
        ensure!(
            report.libraries.as_ref().is_none_or(|libraries| libraries.failed.is_empty()),
            "some function libraries could not be copied; remove the cause, and run the command again"
        );
        Ok(Exit::Ok)
    }

    fn no_keys_error(&self, source: Position) -> FatalError {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let deleted = if self.deleted_at.is_empty() { "" } else { "deleted " };
        let database =
            self.database.map(|number| format!(" in database {number}")).unwrap_or_default();
        let advice = self
            .syntax
            .literal_hint(prefix)
            .unwrap_or("check the prefix, or choose another point in time".into());

        let message = format!(
            "revision {} of {} has no unexpired {deleted}key with the prefix {prefix:?}{database}; \
             {advice}",
            source.revision,
            format_time(source.stamp),
        );
        FatalError::new(Exit::NotFoundOrUnhealthy, message)
    }
}

/// Adds a hint and an exit code to the error of a request. Other errors are returned unchanged.
fn explain_undo(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<KeyCopyError>() {
        Ok(error) => explain(error.source.clone()).context(error.to_string()),
        Err(error) => error.downcast::<ClientError>().map_or_else(|other| other, explain),
    }
}

fn no_libraries_error(source: Position) -> FatalError {
    let message = format!(
        "revision {} of {} has no function libraries; choose another point in time",
        source.revision,
        format_time(source.stamp),
    );
    FatalError::new(Exit::NotFoundOrUnhealthy, message)
}

/// Requests one key with the prefix, which fails if the URL or the token is wrong.
async fn check_read_access(client: &Client, prefix: &str) -> anyhow::Result<()> {
    let probe = PageQuery {
        prefix: Some(prefix.to_owned()),
        page_entries_max: Some(1),
        keys_only: true,
        ..PageQuery::default()
    };
    client.pages(&probe).next_page().await.map_err(explain)?;
    Ok(())
}
