//! `kvstore undo`: restores a backup or an archive into a temporary store, and copies a prefix from
//! there to a running server. The temporary store has no listener and no archiver, and it reads no
//! server settings.

mod collections;
mod copy;

use std::{
    io::{self, Write},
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
use kvstore_service::{ResourceDemand, Service, ServiceLimits};
use kvstore_storage::{BackupDir, SystemClock};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::Consistency;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use self::copy::{CopyCounts, PrefixCopy};
use super::{
    key_args::KeySyntaxArgs,
    restore::{download, parse_location, temporary_directory, warn, warn_about_point},
    wrong_directory,
};
use crate::{
    client_args::server::{ServerArgs, explain},
    error::FatalError,
    exit::Exit,
    serve::shutdown::ShutdownSignals,
    terminal::{
        output::{self, OutputArgs, counted},
        progress::{ProgressMode, TerminalProgress},
    },
};

const HELP: &str = "Exit codes: 0 success; 1 the source has no key with the prefix; 130 interrupted \
    by a signal. Errors of the source have the codes of `kvstore restore`, and errors of the server \
    have those of `kvstore put`.";

/// Copy a prefix from an archive or a backup into a running server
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
    #[arg(long, short, value_name = "PREFIX")]
    prefix: String,

    /// Time (such as 2026-12-21T12:00:00Z) or revision to copy, which is required for an archive
    ///
    /// The server logs the revision before each bulk delete as `undo_at`.
    #[arg(long, value_name = "TIME|REVISION")]
    at: Option<PointInTime>,

    /// Timeline (history) of the archive, as shown by `kvstore archive status` [default: the latest]
    #[arg(long, value_name = "ID")]
    history: Option<HistoryId>,

    /// Replace keys that exist with their earlier values
    #[arg(long)]
    overwrite: bool,

    /// Count the keys without writing anything
    #[arg(long)]
    dry_run: bool,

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
        let (client, prefix) = (self.server.client()?, self.syntax.text(&self.prefix)?);
        // Report a wrong URL or token before the download.
        let probe = PageQuery {
            prefix: Some(prefix.clone()),
            page_entries_max: Some(1),
            keys_only: true,
            ..PageQuery::default()
        };
        client.pages(&probe).next_page().await.map_err(explain)?;

        let mut signals = ShutdownSignals::register()?;
        let mut hangup = signal(SignalKind::hangup())?;
        let temporary = temporary_directory("kvstore-undo-", self.temp_dir.as_deref())?;
        let work = async {
            let restored = self.restore(temporary.path()).await?;
            let counts = self.copy(temporary.path(), &client, &prefix).await?;
            self.report(&restored, counts)
        };
        tokio::select! {
            exit = work => exit,
            _ = hangup.recv() => Ok(Exit::Interrupted),
            _ = signals.next() => {
                warn("the copy is incomplete; run the command again to finish it")?;
                Ok(Exit::Interrupted)
            }
        }
    }

    fn start_progress(&self, unit: ProgressUnit) -> TerminalProgress {
        TerminalProgress::start(
            self.progress,
            unit,
            ProgressTotal::Unknown,
            ProgressAmount::default(),
        )
    }

    async fn restore(&self, into: &Path) -> anyhow::Result<RestoredStore> {
        let location = parse_location(&self.from)?;
        let restored = match location.directory() {
            Some(dir) if BackupDir::is_backup(dir) => {
                ensure!(
                    self.at.is_none() && self.history.is_none(),
                    "{location} is a backup, which contains a single point in time; omit --at and --history"
                );
                let backup = BackupDir::open(dir).map_err(FatalError::from)?;
                let (mut progress, mut copied) =
                    (self.start_progress(ProgressUnit::BytesOnly), ProgressAmount::default());
                let restored = restore_embedded(&backup, into, TokenPolicy::Drop, &mut |bytes| {
                    copied.bytes += bytes;
                    progress.update(copied);
                });
                progress.end(copied);
                restored.map_err(FatalError::from)
            }
            Some(dir) if !is_archive(dir) => {
                return Err(wrong_directory::error_for(dir, "backup or archive").into());
            }
            _ => {
                ensure!(
                    self.at.is_some(),
                    "an archive also contains the mistake; add --at with an earlier time, or with \
                     the revision that the server logged as `undo_at`"
                );
                let wanted = RestoreRequest { at: self.at, history: self.history };
                let mut progress = self.start_progress(ProgressUnit::BytesOnly);
                let outcome = download(&location, wanted, into, &mut progress)
                    .await?
                    .map_err(FatalError::from)?;
                let end = outcome.point.position;
                // Stale values would be hard to repair, because a second run keeps existing keys.
                ensure!(
                    outcome.point.abandoned.is_some()
                        || !matches!(self.at, Some(PointInTime::Time(at)) if at > end.stamp),
                    "the archive ends at {}, before --at, so nothing was copied. Wait for the next \
                     upload (--archive-every) and try again, or use --at {} to copy its last state. \
                     If the server's clock was behind, give --at a revision instead",
                    format_time(end.stamp),
                    end.revision
                );
                warn_about_point(self.at, &outcome)?;
                outcome.sink.finish(&outcome.point, TokenPolicy::Drop).map_err(FatalError::from)
            }
        };
        Ok(restored?)
    }

    async fn copy(&self, from: &Path, target: &Client, prefix: &str) -> anyhow::Result<CopyCounts> {
        let config = EmbeddedConfig::new(from);
        let store =
            open_embedded(&config, Arc::new(SystemClock::default())).map_err(FatalError::from)?;
        // With this limit, a paged hash is listed as a collection instead of as a JSON object.
        let limits = ServiceLimits { value_bytes_max: 0, ..ServiceLimits::default() };
        let service = Service::new(Arc::clone(&store), config.budget, limits);
        service.reload_tokens(Consistency::Linearizable).await;
        let caller = service
            .token_cache()
            .caller(None)
            .map_err(|_| anyhow!("the restored store cannot be read"))?;
        let mut copy = PrefixCopy {
            source: service.enter(&caller, ResourceDemand::Control)?,
            target,
            overwrites: self.overwrite,
            is_dry_run: self.dry_run,
            counts: CopyCounts::default(),
        };
        let result = copy.run(prefix, &mut self.start_progress(ProgressUnit::Entries)).await;
        // The temporary store is deleted next, so a failure to flush it does not matter.
        let _ = store.shutdown().await;
        if result.is_err() && copy.counts.copied > 0 && !self.dry_run {
            warn("some keys have been copied; run the command again to copy the rest")?;
        }
        result.map(|()| copy.counts)
    }

    fn report(&self, restored: &RestoredStore, counts: CopyCounts) -> anyhow::Result<Exit> {
        let CopyCounts { copied, existing } = counts;
        let (revision, time) = (restored.position.revision.0, format_time(restored.position.stamp));
        if copied + existing == 0 {
            let advice = self
                .syntax
                .literal_hint(&self.prefix)
                .unwrap_or("check the prefix, or choose another point in time".into());
            let message = format!(
                "revision {revision} of {time} has no unexpired key with the prefix {:?}; {advice}",
                self.prefix
            );
            return Err(FatalError::new(Exit::NotFoundOrUnhealthy, message).into());
        }
        let (kept, overwritten) = if self.overwrite { (0, existing) } else { (existing, 0) };
        if self.output_args.is_json() {
            output::print_json_line(&json!({
                "revision": revision, "time": time, "dry_run": self.dry_run,
                "copied": copied, "kept": kept, "overwritten": overwritten,
            }))?;
        } else {
            writeln!(
                io::stdout(),
                "{} {} from revision {revision} of {time}, {} {}",
                if self.dry_run { "would copy" } else { "copied" },
                counted(copied, "key", "keys"),
                if self.overwrite { "overwriting" } else { "keeping" },
                counted(existing, "existing key", "existing keys"),
            )?;
        }
        Ok(Exit::Ok)
    }
}
