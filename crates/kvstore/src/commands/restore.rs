//! `kvstore restore`: creates a data directory from a backup or an archive. It works offline and
//! does not start a server.
//!
//! A backup contains a single point in time. An archive contains snapshots and the log between
//! them, so `--at` can select a point. An archive can have several histories (timelines), of which
//! `--history` selects one.
//!
//! With `--if-new`, the command can run before every server start. It then keeps an existing store,
//! unless that store is stale, which means that the archive has writes that the store lacks.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{bail, ensure};
use clap::Args;
use indicatif::HumanBytes;
use kvstore_archive::{
    ArchiveError, ArchiveRestoreOutcome, HistoryId, PointInTime, RestoreRequest, format_time,
    is_archive, shell_quote, writes_after,
};
use kvstore_embedded::{
    ArchiveRestore, DeletionFilter, RestoredStore, StorageEngine, TokenPolicy, archive_names,
    begin_restore, contains_store, last_record, restore_embedded, restore_point,
};
use kvstore_objects::ArchiveLocation;
use kvstore_service::count_tokens;
use kvstore_storage::{BackupDir, Clock as _, SystemClock};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::Revision;
use rustix::process::geteuid;
use serde_json::json;

use super::{backup::check_not_nested, wrong_directory};
use crate::{
    client_args::server::block_on_multi_thread,
    error::FatalError,
    exit::Exit,
    resources::keep_files_private,
    serve::archive,
    terminal::{
        escapes::escape_for_terminal,
        output::{self, OutputArgs, counted},
        progress::{ProgressMode, TerminalProgress},
    },
};

const HELP: &str = "Exit codes: 0 success; 2 invalid usage, a point in time that is missing from \
    the archive or is ambiguous, a stale data directory with `--if-new`, or a request that the \
    object storage rejected; 3 the data directory is unusable or not empty, the disk is full, or \
    the source is not a supported backup or archive; 4 the backup or archive is corrupt; 7 the \
    object storage is unreachable; 130 interrupted by a signal.";

/// `--if-new` waits this long for the archive when it checks an existing store. An outage must not
/// prevent a server from starting.
const STALENESS_CHECK_MAX: Duration = Duration::from_secs(15);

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

/// Parses an argument as an archive location. A path that is not valid UTF-8 is treated as a
/// directory.
pub(super) fn parse_location(argument: &Path) -> anyhow::Result<ArchiveLocation> {
    match argument.to_str() {
        Some(text) if !text.trim().is_empty() => Ok(text.parse()?),
        _ => Ok(argument.into()),
    }
}

impl RestoreCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        keep_files_private();
        let location = parse_location(&self.from)?;
        if self.if_new && contains_store(&self.data_dir) {
            return block_on_multi_thread(self.keep_existing(&location));
        }

        check_not_nested(&self.data_dir)?;

        let Some(dir) = location.directory() else {
            return block_on_multi_thread(self.restore_archive(&location));
        };

        let has_restore_target = self.at.is_some() || self.history.is_some();
        if BackupDir::is_backup(dir) {
            ensure!(
                !has_restore_target,
                "{location} is a backup, which contains a single point in time; --at and \
                 --history only apply to archives"
            );
            return self.restore_backup();
        }

        // An empty directory may be an archive that has not been written to yet.
        let expects_archive = has_restore_target || self.if_new;
        let is_unwritten_archive = expects_archive && is_effectively_empty(dir);
        if is_archive(dir) || is_unwritten_archive {
            return block_on_multi_thread(self.restore_archive(&location));
        }

        Err(wrong_directory::error_for(dir, "backup or archive").into())
    }

    const fn token_policy(&self) -> TokenPolicy {
        if self.keep_tokens { TokenPolicy::Keep } else { TokenPolicy::Drop }
    }

    /// Accepts the existing store unless the archive shows that it is stale.
    async fn keep_existing(&self, location: &ArchiveLocation) -> anyhow::Result<Exit> {
        self.ensure_not_stale(location).await?;
        self.report_skipped(&format!("{} has a store", self.data_dir.display()))
    }

    /// Fails if the archive has writes that the existing store lacks. A failed comparison only
    /// causes a warning.
    async fn ensure_not_stale(&self, location: &ArchiveLocation) -> anyhow::Result<()> {
        // A cluster node, or a directory that is in use or unreadable, cannot be compared.
        let Some(local_end) = last_record(&self.data_dir) else { return Ok(()) };
        // A directory that is not an archive has no writes that the store could lack.
        if location.directory().is_some_and(|dir| !is_archive(dir)) {
            return Ok(());
        }

        // The store's own name comes before the names of the stores that it was restored from.
        let names = archive_names(&self.data_dir);
        let Some(store) = names.first() else { return Ok(()) };

        let comparison = async {
            let archive = archive::open_for_reading(location)?;
            anyhow::Ok(
                writes_after(&archive, store, local_end, restore_point(&self.data_dir)).await?,
            )
        };
        let compared = tokio::time::timeout(STALENESS_CHECK_MAX, comparison)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));

        let dir = self.data_dir.display();
        match compared {
            Ok(None) => Ok(()),
            Ok(Some(missing)) => bail!(
                "{dir} is stale, because it does not contain {missing} in {location}. Move the \
                 directory away and run this command again. To continue without those writes \
                 instead, start `kvstore serve` without running this command"
            ),
            Err(error) => Ok(warn(&format!("could not compare {dir} with the archive: {error}"))?),
        }
    }

    fn restore_backup(&self) -> anyhow::Result<Exit> {
        let backup = BackupDir::open(&self.from).map_err(FatalError::from)?;
        let files = backup.manifest().files.len();
        let bytes = backup.manifest().bytes();

        let mut progress = TerminalProgress::start(
            self.progress,
            ProgressUnit::BytesOnly,
            ProgressTotal::Bytes(bytes),
            ProgressAmount::default(),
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
        let description = format!("revision {revision} ({files} files, {})", HumanBytes(bytes));
        let fields = json!({"revision": revision.0, "files": files, "bytes": bytes});
        let archive = None;
        self.report_success(&description, fields, &restored, &backup.manifest().identity, archive)
    }

    async fn restore_archive(&self, location: &ArchiveLocation) -> anyhow::Result<Exit> {
        let mut progress = TerminalProgress::start(
            self.progress,
            ProgressUnit::BytesOnly,
            ProgressTotal::Unknown,
            ProgressAmount::default(),
        );
        let request = RestoreRequest { at: self.at, history: self.history, replays_from: None };
        let omitted_deletions = [];
        let result =
            download(location, request, &omitted_deletions, &self.data_dir, &mut progress).await?;

        let downloaded = match result {
            Err(ArchiveError::Empty(location)) if self.if_new => {
                return self.report_skipped(&format!("{location} holds no archive yet"));
            }
            result => result.map_err(FatalError::from)?,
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
        let fields = json!({
            "revision": revision.0,
            "files": files,
            "bytes": bytes,
            "records": records,
            "time": time,
            "history": history.to_string(),
        });
        self.report_success(&description, fields, &restored, &point.store, Some(location))
    }

    fn report_skipped(&self, reason: &str) -> anyhow::Result<Exit> {
        if self.output_args.is_json() {
            output::print_json_line(&json!({
                "restored": false,
                "reason": reason,
                "directory": self.data_dir.display().to_string(),
            }))?;
        } else {
            writeln!(io::stdout(), "nothing to restore: {reason}")?;
        }
        Ok(Exit::Ok)
    }

    /// Reports the result of the restore as text or as JSON. `description` and the JSON object
    /// `fields` contain the details that differ between a backup and an archive.
    fn report_success(
        &self,
        description: &str,
        mut fields: serde_json::Value,
        restored: &RestoredStore,
        source_identity: &str,
        archive: Option<&ArchiveLocation>,
    ) -> anyhow::Result<Exit> {
        let dir = self.data_dir.display();
        let identity = &restored.identity;
        let tokens = self.count_dropped_tokens(restored);
        warn_about_dropped_tokens(tokens)?;

        if self.output_args.is_json()
            && let Some(object) = fields.as_object_mut()
        {
            let more = [
                ("directory", json!(dir.to_string())),
                ("identity", json!(identity)),
                ("made_from", json!(source_identity)),
                ("restored", json!(true)),
                ("tokens_dropped", json!(tokens)),
            ];
            object.extend(more.map(|(name, value)| (name.to_owned(), value)));
            output::print_json_line(&fields)?;
            return Ok(Exit::Ok);
        }

        writeln!(io::stdout(), "restored {description} into {dir}")?;
        writeln!(
            io::stdout(),
            "it is a store of its own, {identity}, made from {source_identity}"
        )?;
        self.print_start_instructions(archive)?;
        Ok(Exit::Ok)
    }

    /// Returns `None` if the tokens were dropped but cannot be counted.
    fn count_dropped_tokens(&self, restored: &RestoredStore) -> Option<usize> {
        match restored.access_document.as_deref() {
            Some(document) if !self.keep_tokens => count_tokens(document),
            _ => Some(0),
        }
    }

    fn print_start_instructions(&self, archive: Option<&ArchiveLocation>) -> io::Result<()> {
        let is_owner = fs::metadata(&self.data_dir)?.uid() == geteuid().as_raw();
        if is_owner {
            let archive_option = archive
                .map(|location| format!(" --archive {}", shell_quote(&location.to_string())))
                .unwrap_or_default();
            writeln!(
                io::stdout(),
                "start it with: kvstore serve --data-dir {}{archive_option}",
                shell_quote(&self.data_dir.display().to_string())
            )?;
        } else {
            writeln!(
                io::stdout(),
                "it belongs to the owner of that directory: start it as that user, or with: \
                 systemctl start kvstore"
            )?;
        }

        if archive.is_some() {
            writeln!(
                io::stderr(),
                "note: use --archive only if this store replaces the original server, which must \
                 be stopped. To run a copy alongside the original, omit --archive"
            )?;
        }
        Ok(())
    }
}

/// Downloads the requested point in time from an archive into a data directory. The caller must
/// complete the restore by calling `finish` on the returned sink. Archive errors are returned in
/// the inner `Result`, and all other errors in the outer one.
///
/// The deletions with the revisions in `omitted_deletions` are not replayed, so their keys survive.
pub(super) async fn download(
    location: &ArchiveLocation,
    wanted: RestoreRequest,
    omitted_deletions: &[Revision],
    data_dir: &Path,
    progress: &mut TerminalProgress,
) -> anyhow::Result<
    Result<ArchiveRestoreOutcome<ArchiveRestore<impl StorageEngine + use<>>>, ArchiveError>,
> {
    let archive = archive::open_for_reading(location)?;

    let mut copied = ProgressAmount::default();
    let restored = kvstore_archive::restore(
        &archive,
        (wanted, SystemClock::default().wall()),
        || {
            let mut sink = begin_restore(data_dir).map_err(FatalError::from)?;
            sink.deletions = DeletionFilter::new(omitted_deletions.iter().copied());
            anyhow::Ok(sink)
        },
        &mut |update| {
            copied.bytes = update.bytes;
            progress.set_total(ProgressTotal::Bytes(update.bytes_expected));
            progress.update(copied);
        },
    )
    .await;
    progress.end(copied);

    match restored {
        Ok(outcome) => Ok(Ok(outcome)),
        Err(error) => match error.downcast::<ArchiveError>() {
            Ok(archive_error) => Ok(Err(archive_error)),
            Err(other_error) => Err(other_error),
        },
    }
}

/// Warns if a download found corruption, or ended at another point than `at`.
pub(super) fn warn_about_point<S>(
    at: Option<PointInTime>,
    outcome: &ArchiveRestoreOutcome<S>,
) -> io::Result<()> {
    let ArchiveRestoreOutcome { point, missing, avoided_errors, .. } = outcome;
    for error in avoided_errors {
        warn(&format!("{error}; the restore did not need that object, and no data is missing"))?;
    }
    for writes in missing {
        warn(&format!(
            "the restored store does not contain {writes}; to restore that history instead, \
             use --history"
        ))?;
    }

    let revision = point.position.revision;
    let time = format_time(point.position.stamp);
    if ends_before_requested_time(at, outcome) {
        warn(&format!(
            "the archive ends at {time}, before --at; if the store was written after that, those \
             writes are missing"
        ))?;
    }
    if let Some(PointInTime::Revision(requested)) = at
        && requested != revision
    {
        warn(&format!(
            "revision {requested} is not a restorable point, so the closest earlier revision was \
             restored"
        ))?;
    }

    if let Some(doubt) = &outcome.clock_doubt {
        warn(&format!(
            "{doubt}. If you did not expect that, the server's clock may have been wrong, and \
             revision {revision} may be from before or after --at. Check the data, or give --at a \
             revision"
        ))?;
    }
    Ok(())
}

/// Returns whether `at` is a time after the last write of the restored history.
pub(super) fn ends_before_requested_time<S>(
    at: Option<PointInTime>,
    outcome: &ArchiveRestoreOutcome<S>,
) -> bool {
    let Some(PointInTime::Time(requested)) = at else { return false };

    // A restore that stops before the end of the history abandons the later records.
    let has_reached_end = outcome.point.abandoned.is_none();
    has_reached_end && requested > outcome.point.position.stamp
}

pub(super) fn warn(message: &str) -> io::Result<()> {
    writeln!(io::stderr(), "warning: {}", escape_for_terminal(message))
}

fn warn_about_dropped_tokens(count: Option<usize>) -> io::Result<()> {
    let dropped = match count {
        Some(0) => return Ok(()),
        Some(count) => counted(count as u64, "API token was", "API tokens were"),
        None => "the API tokens were".into(),
    };
    warn(&format!(
        "{dropped} dropped; to keep the existing tokens valid, restore again with --keep-tokens"
    ))
}

/// Returns whether a directory is missing, or contains only entries created by the file system or
/// by a first server startup.
fn is_effectively_empty(dir: &Path) -> bool {
    let Ok(entries) = fs::read_dir(dir) else { return true };
    entries.flatten().all(|entry| is_ignorable(&entry))
}

fn is_ignorable(entry: &fs::DirEntry) -> bool {
    let name = entry.file_name();
    let Some(name) = name.to_str() else { return false };

    // The archive's marker file and its probe objects are regular files whose names start with
    // `kvstore-`. A directory with that prefix is a scheduled backup.
    let is_kvstore_file = name.starts_with("kvstore-") && entry.path().is_file();
    // `files` is the directory in which an archive stores the data files.
    name.starts_with('.') || is_kvstore_file || ["lost+found", "files"].contains(&name)
}
