//! `kvstore backup`: downloads a consistent backup from a running server into a directory.
//!
//! The backup is written to a sibling directory with the suffix `.partial`. That directory is
//! renamed to the target once the backup has been synced to disk and verified.

mod chunk_reader;
mod unpack;

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::Context;
use clap::Args;
use indicatif::HumanBytes;
use kvstore_client::BackupStream;
use kvstore_storage::{EnclosingDir, Position, find_enclosing_dir, publish_backup};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::{
    backup::{FOLDER, Manifest},
    limits::BACKUP_PIECES_MAX,
};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use self::{chunk_reader::ChunkReader, unpack::UnpackProgress};
use super::temporary_dir::TemporaryDir;
use crate::{
    client_args::server::{ServerArgs, explain},
    error::FatalError,
    exit::{BACKUP_HELP, Exit},
    resources::keep_files_private,
    terminal::{
        output::{self, OutputArgs},
        progress::{ProgressMode, TerminalProgress},
    },
};

/// Back up a running server to a directory
///
/// The backup is consistent and contains every write acknowledged before it started. The server
/// keeps serving requests. Use `kvstore check` to verify the backup and `kvstore restore` to
/// restore it.
#[derive(Debug, Args)]
#[command(after_help = BACKUP_HELP)]
pub(super) struct BackupCommand {
    /// Directory for the backup, which must be empty or not exist yet
    ///
    /// The backup directory appears only when it is complete, and cannot be inside a data directory
    /// or another backup.
    dir: PathBuf,

    /// Maximum transfer rate in MiB per second, or 0 for no limit [default: 64]
    ///
    /// The server sends up to four backups at once, and a stalled download loses its slot to a new
    /// one.
    #[arg(long, value_name = "MIB")]
    rate_mb: Option<u32>,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl BackupCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let started = Instant::now();
        keep_files_private();
        check_target(&self.dir)?;
        check_not_nested(&self.dir)?;
        let client = self.server.client()?;

        // Create the directory before sending the request. The server limits concurrent backups and
        // takes a while to notice an abandoned one.
        let partial = PartialBackupDir::create(&self.dir)?;
        let stream = client.backup(self.rate_mb).await.map_err(explain)?;

        let progress = TerminalProgress::start(
            self.progress,
            ProgressUnit::BytesOnly,
            ProgressTotal::Unknown,
            ProgressAmount::default(),
        );
        let (manifest, position) = receive(stream, partial.path(), progress).await?;
        partial.publish(&self.dir)?;

        self.print_summary(&manifest, position, started)?;
        Ok(Exit::Ok)
    }

    fn print_summary(
        &self,
        manifest: &Manifest,
        position: Position,
        started: Instant,
    ) -> anyhow::Result<()> {
        let files = manifest.files.len();
        let bytes = manifest.bytes();
        let revision = position.revision;
        let seconds = started.elapsed().as_secs_f64();
        let dir = self.dir.display();

        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({
                "revision": revision.0,
                "files": files,
                "bytes": bytes,
                "seconds": seconds,
                "directory": dir.to_string(),
                "identity": manifest.identity,
            }))?;
        } else {
            writeln!(
                io::stdout(),
                "backed up revision {revision} ({files} files, {}, {seconds:.1} s) to {dir}",
                HumanBytes(bytes)
            )?;
        }
        Ok(())
    }
}

/// Rejects a target directory that is not empty or cannot be replaced by a rename.
fn check_target(dir: &Path) -> Result<(), FatalError> {
    let entries = kvstore_storage::describe_entries(dir, &[]).map_err(|error| {
        let message = format!("cannot use {}: {error}; specify a new directory", dir.display());
        FatalError::new(Exit::DataDir, message)
    })?;
    if let Some(found) = entries {
        let message = format!(
            "{} is not empty, because it contains {found}; specify a new directory for each backup",
            dir.display()
        );
        return Err(FatalError::new(Exit::DataDir, message));
    }

    if dir.exists() && is_symlink_or_mount_point(dir) {
        let message = format!(
            "{0} is a symbolic link or a mount point, so a backup cannot replace it; specify a \
             new directory inside it, such as {0}/backup",
            dir.display()
        );
        return Err(FatalError::new(Exit::DataDir, message));
    }
    Ok(())
}

/// Rejects a directory that is inside a data directory or a backup.
pub(super) fn check_not_nested(dir: &Path) -> Result<(), FatalError> {
    let (description, parent) = match find_enclosing_dir(dir) {
        None => return Ok(()),
        Some(EnclosingDir::DataDir(parent)) => ("the data directory", parent),
        Some(EnclosingDir::Backup(parent)) => ("the backup", parent),
    };

    let message = format!(
        "{} is inside {description} {}, which must not contain other files; specify a different \
         directory",
        dir.display(),
        parent.display()
    );
    Err(FatalError::new(Exit::DataDir, message))
}

/// Returns whether `dir` is a symbolic link or a mount point. In both cases, a sibling directory
/// cannot be renamed to replace it.
fn is_symlink_or_mount_point(dir: &Path) -> bool {
    let Some(device) = device_of(dir) else { return true };

    // A mount point is on another device than its parent.
    let parent_device = device_of(&dir.join(".."));
    parent_device != Some(device)
}

/// Returns the device that contains `path`, or `None` if `path` is a symbolic link or cannot be
/// inspected.
fn device_of(path: &Path) -> Option<u64> {
    let metadata = fs::symlink_metadata(path).ok()?;
    if metadata.is_symlink() { None } else { Some(metadata.dev()) }
}

/// Unpacks the tar stream on a blocking thread and verifies that the result can be opened. Always
/// waits for the thread to finish, so that the caller can safely delete the files.
async fn receive(
    mut stream: BackupStream,
    dir: &Path,
    progress: TerminalProgress,
) -> anyhow::Result<(Manifest, Position)> {
    let (sender, chunks) = channel(BACKUP_PIECES_MAX);
    let dir = dir.to_owned();
    let unpacking = tokio::task::spawn_blocking(move || unpack_and_verify(chunks, &dir, progress));

    let forwarded = forward_chunks(&mut stream, &sender).await;
    // Closing the channel tells the unpacking thread that the stream has ended.
    drop(sender);
    let unpacked = unpacking.await.context("the thread that writes the backup was interrupted")?;

    // Report a download error first, because it is the cause of any unpacking error.
    forwarded?;
    Ok(unpacked?)
}

fn unpack_and_verify(
    chunks: Receiver<bytes::Bytes>,
    dir: &Path,
    mut progress: TerminalProgress,
) -> Result<(Manifest, Position), FatalError> {
    let mut received = 0;
    let unpacked = unpack::unpack(ChunkReader::new(chunks), dir, &mut |step| match step {
        UnpackProgress::Total(bytes) => progress.set_total(ProgressTotal::Bytes(bytes)),
        UnpackProgress::Received(bytes) => {
            received += bytes;
            progress.update(ProgressAmount { entries: 0, bytes: received });
        }
    });
    progress.end(ProgressAmount { entries: 0, bytes: received });

    let manifest = unpacked?;
    let position = verify_database(&dir.join(FOLDER), &manifest)?;
    Ok((manifest, position))
}

async fn forward_chunks(
    stream: &mut BackupStream,
    sender: &Sender<bytes::Bytes>,
) -> anyhow::Result<()> {
    loop {
        let chunk = stream.next_chunk().await.map_err(|error| {
            anyhow::anyhow!(
                "the backup was interrupted: {error}; the partial backup was removed. Check the \
                 server's log and try again"
            )
        })?;
        let Some(chunk) = chunk else { return Ok(()) };

        // If the unpacking thread fails, it closes the channel and reports the error itself.
        if sender.send(chunk).await.is_err() {
            return Ok(());
        }
    }
}

/// Opens the downloaded database read-only and checks that it contains the revision in the
/// manifest.
fn verify_database(database: &Path, manifest: &Manifest) -> Result<Position, FatalError> {
    let position = kvstore_embedded::read_position(database).map_err(|error| {
        FatalError::new(Exit::Corrupt, format!("cannot open the backup: {error}; try again"))
    })?;

    let found = position.revision;
    let expected = manifest.revision();
    if found < expected {
        let message = format!(
            "the backup ends at revision {found}, but the server reported revision {expected}; \
             try again"
        );
        return Err(FatalError::new(Exit::Corrupt, message));
    }
    Ok(position)
}

/// The temporary directory that receives a backup. Dropping it deletes an incomplete backup.
struct PartialBackupDir(TemporaryDir);

impl PartialBackupDir {
    fn create(dir: &Path) -> Result<Self, FatalError> {
        let Some(name) = dir.file_name() else {
            let message = format!("{} is not a valid name for a new directory", dir.display());
            return Err(FatalError::new(Exit::DataDir, message));
        };

        let mut name = name.to_owned();
        name.push(".partial");
        let partial = dir.with_file_name(name);

        // Restrict access to the owner, because the backup contains all of the store's data.
        match fs::DirBuilder::new().mode(0o700).create(&partial) {
            Ok(()) => Ok(Self(TemporaryDir::adopt(partial))),
            Err(error) => Err(Self::creation_error(&partial, &error)),
        }
    }

    fn creation_error(partial: &Path, error: &io::Error) -> FatalError {
        let message = if error.kind() == io::ErrorKind::AlreadyExists {
            format!(
                "{} already exists, so another backup is in progress or was interrupted; if no \
                 backup is running, remove it and try again",
                partial.display()
            )
        } else {
            format!("cannot create {}: {error}", partial.display())
        };
        FatalError::new(Exit::DataDir, message)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Syncs the directory entries and renames the directory to its final name.
    fn publish(self, dir: &Path) -> Result<(), FatalError> {
        self.0.publish(|partial| publish_backup(partial, dir)).map_err(|error| {
            FatalError::new(
                Exit::DataDir,
                format!("cannot rename the backup to {}: {error}", dir.display()),
            )
        })
    }
}
