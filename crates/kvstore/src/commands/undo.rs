//! `kvstore undo`: restores a backup or an archive into a temporary store, and copies a prefix from
//! there to a running server. The temporary store has no listener and no archiver, and it reads no
//! server settings.

mod collections;
mod copy;
mod field_ttls;
mod report;
mod selection;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{anyhow, ensure};
use clap::Args;
use kvstore_archive::{HistoryId, PointInTime, RestoreRequest, format_time, is_archive};
use kvstore_client::{Client, PageQuery};
use kvstore_embedded::{
    EmbeddedConfig, RestoredStore, TokenPolicy, open_embedded, restore_embedded,
};
use kvstore_objects::ArchiveLocation;
use kvstore_service::{ResourceDemand, Service, ServiceLimits};
use kvstore_storage::{BackupDir, Position, SystemClock};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::{Consistency, Revision, limits::REDIS_DATABASES};

use self::{
    copy::PrefixCopy,
    report::{UndoMode, UndoReport},
    selection::UndoSelection,
};
use super::{
    key_args::KeySyntaxArgs,
    restore::{download, parse_location, warn, warn_about_point},
    temporary_dir::TemporaryDir,
    wrong_directory,
};
use crate::{
    client_args::server::{ServerArgs, explain},
    error::FatalError,
    exit::Exit,
    terminal::{
        output::{OutputArgs, counted},
        progress::{ProgressMode, TerminalProgress},
    },
};

const HELP: &str = "Exit codes: 0 success; 1 the source has no key with the prefix; 130 interrupted \
    by a signal. Errors of the source have the codes of `kvstore restore`, and errors of the server \
    have those of `kvstore put`.";

pub(super) const INCOMPLETE: &str = "the copy is incomplete; pause any workers and run the command \
    again, which also copies the keys that have been deleted since this run copied them";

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
    #[arg(long, short, value_name = "PREFIX", required_unless_present_any = ["database", "deleted_at"])]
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
        let probe = PageQuery {
            prefix: Some(selection.into.clone()),
            page_entries_max: Some(1),
            keys_only: true,
            ..PageQuery::default()
        };
        client.pages(&probe).next_page().await.map_err(explain)?;

        let temporary = TemporaryDir::create("kvstore-undo-", self.temp_dir.as_deref())?;
        let restored = self.restore(temporary.path(), &mut selection).await?;
        let before_deletion =
            self.deleted_at.iter().max().map(|last| Revision(last.saturating_sub(1)));
        let revision = before_deletion.unwrap_or(restored.position.revision);

        let config = EmbeddedConfig::new(temporary.path());
        let store =
            open_embedded(&config, Arc::new(SystemClock::default())).map_err(FatalError::from)?;
        // With this limit, a paged hash is listed as a collection instead of as a JSON object.
        let limits = ServiceLimits { value_bytes_max: 0, ..ServiceLimits::default() };
        let service = Service::new(Arc::clone(&store), config.budget, limits);

        let source = Position { revision, ..restored.position };
        let report = self.copy(&service, &client, &selection).await;
        let exit = report.and_then(|report| self.report(source, &report));

        // The temporary store is deleted next, so a failure to flush it does not matter.
        let _ = store.shutdown().await;
        exit
    }

    fn start_progress(&self, unit: ProgressUnit) -> TerminalProgress {
        TerminalProgress::start(
            self.progress,
            unit,
            ProgressTotal::Unknown,
            ProgressAmount::default(),
        )
    }

    async fn restore(
        &self,
        into: &Path,
        selection: &mut UndoSelection,
    ) -> anyhow::Result<RestoredStore> {
        let location = parse_location(&self.from)?;
        match location.directory() {
            Some(dir) if BackupDir::is_backup(dir) => {
                ensure!(
                    self.at.is_none() && self.deleted_at.is_empty() && self.history.is_none(),
                    "{location} is a backup, which contains a single point in time; omit --at, \
                     --deleted-at and --history"
                );
                self.restore_backup(dir, into)
            }
            Some(dir) if !is_archive(dir) => {
                Err(wrong_directory::error_for(dir, "backup or archive").into())
            }
            _ => self.restore_archive(&location, into, selection).await,
        }
    }

    fn restore_backup(&self, dir: &Path, into: &Path) -> anyhow::Result<RestoredStore> {
        let backup = BackupDir::open(dir).map_err(FatalError::from)?;

        let mut progress = self.start_progress(ProgressUnit::BytesOnly);
        let mut copied = ProgressAmount::default();
        let restored = restore_embedded(&backup, into, TokenPolicy::Drop, &mut |bytes| {
            copied.bytes += bytes;
            progress.update(copied);
        });
        progress.end(copied);

        Ok(restored.map_err(FatalError::from)?)
    }

    /// With `--deleted-at`, also narrows `selection` to the keys that those revisions deleted.
    async fn restore_archive(
        &self,
        location: &ArchiveLocation,
        into: &Path,
        selection: &mut UndoSelection,
    ) -> anyhow::Result<RestoredStore> {
        ensure!(
            self.at.is_some() || !self.deleted_at.is_empty(),
            "an archive also contains the mistake; add --at with an earlier time, or --deleted-at \
             with the revisions that the server logged as `deleted_at`"
        );

        let deletions = Vec::from_iter(self.deleted_at.iter().copied().map(Revision));
        let last_deletion = deletions.iter().max().copied();
        let wanted = RestoreRequest {
            at: self.at.or(last_deletion.map(PointInTime::Revision)),
            history: self.history,
            replays_from: deletions.iter().min().copied(),
        };
        let mut progress = self.start_progress(ProgressUnit::BytesOnly);
        let downloaded = download(location, wanted, &deletions, into, &mut progress).await?;
        let mut outcome = downloaded.map_err(FatalError::from)?;

        // Stale values would be hard to repair, because a second run keeps existing keys.
        let end = outcome.point.position;
        let ends_too_early = outcome.point.abandoned.is_none()
            && matches!(self.at, Some(PointInTime::Time(at)) if at > end.stamp);
        ensure!(
            !ends_too_early,
            "the archive ends at {}, before --at, so nothing was copied. Wait for the next upload \
             (--archive-every) and try again, or use --at {} to copy its last state. If the \
             server's clock was behind, give --at a revision instead",
            format_time(end.stamp),
            end.revision
        );
        warn_about_point(self.at, &outcome)?;

        if !deletions.is_empty() {
            let deleted = std::mem::take(&mut outcome.sink.deletions).into_keys();
            selection.deleted = Some(deleted.map_err(anyhow::Error::msg)?);
        }
        Ok(outcome.sink.finish(&outcome.point, TokenPolicy::Drop).map_err(FatalError::from)?)
    }

    async fn copy(
        &self,
        service: &Service,
        target: &Client,
        selection: &UndoSelection,
    ) -> anyhow::Result<UndoReport> {
        service.reload_tokens(Consistency::Linearizable).await;
        let caller = service
            .token_cache()
            .caller(None)
            .map_err(|_| anyhow!("the restored store cannot be read"))?;

        let mut copy = PrefixCopy {
            source: service.enter(&caller, ResourceDemand::Control)?,
            target,
            selection,
            mode: self.mode(),
            report: UndoReport::default(),
        };

        if self.overwrite && !self.dry_run {
            self.warn_about_overwrites(&mut copy).await?;
        }

        let result = copy.run(&mut self.start_progress(ProgressUnit::Entries)).await;
        if result.is_err() && copy.report.copied > 0 && !self.dry_run {
            warn(INCOMPLETE)?;
        }
        result.map(|()| copy.report)
    }

    /// Counts the keys that the copy would overwrite in a dry run, and then resets its report.
    async fn warn_about_overwrites(&self, copy: &mut PrefixCopy<'_>) -> anyhow::Result<()> {
        copy.mode.is_dry_run = true;
        copy.run(&mut self.start_progress(ProgressUnit::Entries)).await?;
        copy.mode.is_dry_run = false;

        let dry_run = std::mem::take(&mut copy.report);
        if dry_run.overwritten > 0 {
            let keys = counted(dry_run.overwritten, "existing key", "existing keys");
            warn(&format!("--overwrite replaces {keys}"))?;
        }
        Ok(())
    }

    const fn mode(&self) -> UndoMode {
        UndoMode { overwrites: self.overwrite, is_dry_run: self.dry_run }
    }

    fn report(&self, source: Position, report: &UndoReport) -> anyhow::Result<Exit> {
        if report.copied + report.kept + report.failed == 0 {
            return Err(self.no_keys_error(source).into());
        }

        if self.output_args.is_json() {
            report.print_json(source, self.mode())?;
        } else {
            report.print_text(source, self.mode())?;
        }

        ensure!(
            report.failed == 0,
            "{} could not be copied; remove the cause, and copy each with --prefix KEY",
            counted(report.failed, "key", "keys")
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
