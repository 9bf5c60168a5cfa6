//! `kvstore restore`: creates a data directory from a backup or an archive. It works offline and
//! does not start a server.
//!
//! A backup contains a single point in time. An archive contains snapshots and the log between
//! them, so `--at` can select a point. An archive can have several histories (timelines), of which
//! `--history` selects one.
//!
//! With `--if-new`, the command can run before every server start. It then keeps an existing store,
//! unless that store is stale, which means that the archive has writes that the store lacks.

mod report;
mod staleness;
mod unwritten;

use std::{io::Write, path::PathBuf};

use anyhow::ensure;
use clap::Args;
use indicatif::HumanBytes;
use kvstore_archive::{
    ArchiveError, ArchiveRestoreOutcome, HistoryId, PointInTime, RestoreRequest, format_time,
    is_archive,
};
use kvstore_embedded::{TokenPolicy, contains_store, restore_embedded};
use kvstore_objects::ArchiveLocation;
use kvstore_storage::BackupDir;
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use serde_json::json;

use self::{report::RestoreReport, staleness::ensure_not_stale, unwritten::is_effectively_empty};
use super::{
    archive_download::{ArchiveDownload, DownloadError, parse_location, warn_about_point},
    backup::check_not_nested,
    wrong_directory,
};
use crate::{
    error::FatalError,
    exit::Exit,
    resources::keep_files_private,
    runtime::block_on_multi_thread,
    terminal::{
        output::{self, OutputArgs},
        progress::{ProgressMode, TerminalProgress},
        streams,
    },
};

const HELP: &str = "Exit codes: 0 success; 2 invalid usage, a point in time that is missing from \
    the archive or is ambiguous, a stale data directory with `--if-new`, or a request that the \
    object storage rejected; 3 the data directory is unusable or not empty, the disk is full, or \
    the source is not a supported backup or archive; 4 the backup or archive is corrupt; 7 the \
    object storage is unreachable; 130 interrupted by a signal.";

/// Create a data directory from a backup or an archive
///
/// The restore verifies the checksum of every file and gives the restored store a new ID. It does
/// not start a server.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct RestoreCommand {
    /// Backup directory or archive location (`s3://BUCKET/PATH` or a directory)
    #[arg(value_name = "SOURCE")]
    from: PathBuf,

    /// Data directory to create
    ///
    /// If the directory exists, it must be empty or contain a store that has never been written to.
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,

    /// Time (such as 2026-12-21T12:00:00Z) or revision to restore from an archive [default: the
    /// latest]
    ///
    /// Specify an RFC 3339 time or a revision, but not a Unix time. Writes that were synced
    /// together are restored together or not at all, so the result can end slightly before the
    /// requested point. In particular, restoring to a write's own `updated_at` may omit that write.
    /// If the point cannot be restored, the command fails and lists the restorable ranges. A time
    /// after the last archived write restores the latest state with a warning.
    #[arg(long, value_name = "TIME|REVISION")]
    at: Option<PointInTime>,

    /// Timeline (history) of the archive to restore, as shown by `kvstore archive status` [default:
    /// the latest]
    #[arg(long, value_name = "ID")]
    history: Option<HistoryId>,

    /// Do nothing if the data directory already contains a store or the archive is empty
    ///
    /// If the directory holds a single-node store and the archive has newer writes, the command
    /// exits with code 2. If the comparison with the archive fails or takes more than 15 seconds,
    /// the command prints a warning and succeeds, so that an outage of the archive does not prevent
    /// a restart.
    #[arg(long)]
    if_new: bool,

    /// Restore the API tokens too, including any that were revoked after the restored point
    ///
    /// This lets applications keep using their existing tokens.
    #[arg(long)]
    keep_tokens: bool,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    output_args: OutputArgs,
}

enum SourceKind {
    Backup,
    Archive,
}

impl RestoreCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        keep_files_private();
        let location = parse_location(&self.from)?;
        if self.if_new && contains_store(&self.data_dir) {
            return block_on_multi_thread(self.keep_existing(&location));
        }

        check_not_nested(&self.data_dir)?;

        match self.source_kind(&location)? {
            SourceKind::Backup => self.restore_backup(),
            SourceKind::Archive => block_on_multi_thread(self.restore_archive(&location)),
        }
    }

    /// Accepts the existing store unless the archive shows that it is stale.
    async fn keep_existing(&self, location: &ArchiveLocation) -> anyhow::Result<Exit> {
        ensure_not_stale(&self.data_dir, location).await?;
        self.report_skipped(&format!("{} has a store", self.data_dir.display()))
    }

    fn source_kind(&self, location: &ArchiveLocation) -> anyhow::Result<SourceKind> {
        // Object storage can only hold an archive.
        let Some(dir) = location.directory() else { return Ok(SourceKind::Archive) };

        let selects_point_in_time = self.at.is_some() || self.history.is_some();
        if BackupDir::is_backup(dir) {
            ensure!(
                !selects_point_in_time,
                "{location} is a backup, which contains a single point in time; --at and \
                 --history only apply to archives"
            );
            return Ok(SourceKind::Backup);
        }

        // An empty directory may be an archive that has not been written to yet.
        let expects_archive = selects_point_in_time || self.if_new;
        let is_unwritten_archive = expects_archive && is_effectively_empty(dir);
        if is_archive(dir) || is_unwritten_archive {
            return Ok(SourceKind::Archive);
        }

        Err(wrong_directory::error_for(dir, "backup or archive").into())
    }

    fn restore_backup(&self) -> anyhow::Result<Exit> {
        let backup = BackupDir::open(&self.from).map_err(FatalError::from)?;
        let files = backup.manifest().files.len();
        let bytes = backup.manifest().bytes();

        let mut progress = TerminalProgress::start(
            self.progress,
            ProgressUnit::BytesOnly,
            ProgressTotal::Bytes(bytes),
        );
        let mut copied = ProgressAmount::default();
        let restored =
            restore_embedded(&backup, &self.data_dir, self.token_policy(), &mut |bytes| {
                copied.bytes += bytes;
                progress.update(copied);
            });
        progress.end(copied);
        let restored = restored.map_err(FatalError::from)?;

        let revision = restored.position.revision;
        let report = RestoreReport {
            description: format!("revision {revision} ({files} files, {})", HumanBytes(bytes)),
            json_fields: json!({"revision": revision.0, "files": files, "bytes": bytes}),
            store: &restored,
            data_dir: &self.data_dir,
            source_identity: &backup.manifest().identity,
            archive: None,
            token_policy: self.token_policy(),
        };
        report.print(&self.output_args)?;
        Ok(Exit::Ok)
    }

    async fn restore_archive(&self, location: &ArchiveLocation) -> anyhow::Result<Exit> {
        let mut progress =
            TerminalProgress::start(self.progress, ProgressUnit::BytesOnly, ProgressTotal::Unknown);
        let download = ArchiveDownload {
            location,
            request: RestoreRequest { at: self.at, history: self.history, replays_from: None },
            omitted_deletions: &[],
            data_dir: &self.data_dir,
        };

        let downloaded = match download.run(&mut progress).await {
            Ok(downloaded) => downloaded,
            Err(DownloadError::Archive(ArchiveError::Empty(location))) if self.if_new => {
                return self.report_skipped(&format!("{location} holds no archive yet"));
            }
            Err(error) => return Err(FatalError::from(error).into()),
        };
        warn_about_point(self.at, &downloaded)?;

        let ArchiveRestoreOutcome { sink, history, point, files, records, bytes, .. } = downloaded;
        let restored = sink.finish(&point, self.token_policy()).map_err(FatalError::from)?;

        let revision = point.position.revision;
        let time = format_time(point.position.stamp);
        let description = format!(
            "revision {revision} of {time} ({files} files and {records} records of log, {})",
            HumanBytes(bytes)
        );
        let json_fields = json!({
            "revision": revision.0,
            "files": files,
            "bytes": bytes,
            "records": records,
            "time": time,
            "history": history.to_string(),
        });

        let report = RestoreReport {
            description,
            json_fields,
            store: &restored,
            data_dir: &self.data_dir,
            source_identity: &point.store,
            archive: Some(location),
            token_policy: self.token_policy(),
        };
        report.print(&self.output_args)?;
        Ok(Exit::Ok)
    }

    const fn token_policy(&self) -> TokenPolicy {
        if self.keep_tokens { TokenPolicy::Keep } else { TokenPolicy::Drop }
    }

    fn report_skipped(&self, reason: &str) -> anyhow::Result<Exit> {
        if self.output_args.is_json() {
            output::print_json_line(&json!({
                "restored": false,
                "reason": reason,
                "directory": self.data_dir.display().to_string(),
            }))?;
        } else {
            writeln!(streams::stdout(), "nothing to restore: {reason}")?;
        }
        Ok(Exit::Ok)
    }
}
