//! `kvstore backup`: a consistent copy of a running server's data, in a directory.
//!
//! It comes into a directory beside the one asked for, which gets its name once all of it is on disk and was found sound.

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
use tokio::sync::mpsc::{Sender, channel};

use crate::{
    client_args::server::{Server, explain},
    error::Fatal,
    exit::{BACKUP_HELP, Exit},
    resources::keep_files_private,
    serve::shutdown::Signals,
    terminal::{
        output::{self, OutputArgs},
        progress::{Progress, ProgressMode},
    },
};

/// Back up a running server to a directory
///
/// The backup is consistent and contains every write acknowledged before it started. The server keeps serving requests. Use `kvstore check`
/// to verify the backup and `kvstore restore` to restore it.
#[derive(Debug, Args)]
#[command(after_help = BACKUP_HELP)]
pub(super) struct Backup {
    /// Directory for the backup, which must be empty or not exist yet
    dir: PathBuf,

    /// Maximum transfer rate in MiB per second, or 0 for no limit [default: 64]
    #[arg(long, value_name = "MIB")]
    rate_mb: Option<u32>,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    answer: OutputArgs,

    #[command(flatten)]
    server: Server,
}

impl Backup {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let started = Instant::now();
        keep_files_private();
        check_target(&self.dir)?;
        check_not_nested(&self.dir)?;
        let mut signals = Signals::register().context("signals can't be caught")?;
        let client = self.server.client()?;
        // Before the server is asked: it makes one copy at a time, and needs a moment to see that nobody takes it.
        let partial = PartialBackupDir::create(&self.dir)?;
        let stream = tokio::select! {
            response = client.backup(self.rate_mb) => response.map_err(explain)?,
            signal = signals.next() => return Err(interrupted(signal).into()),
        };
        let progress = Progress::start(
            self.progress,
            ProgressUnit::BytesOnly,
            ProgressTotal::Unknown,
            ProgressAmount::default(),
        );
        let (manifest, position) = receive(stream, &partial.0, progress, signals).await?;
        partial.publish(&self.dir)?;
        let (files, bytes, revision) = (manifest.files.len(), manifest.bytes(), position.revision);
        let (seconds, dir) = (started.elapsed().as_secs_f64(), self.dir.display());
        if self.answer.is_json() {
            let directory = dir.to_string();
            output::print_line(&serde_json::json!({
                "revision": revision.0, "files": files, "bytes": bytes, "seconds": seconds, "directory": directory, "identity": manifest.identity,
            }))?;
        } else {
            writeln!(
                io::stdout(),
                "backed up revision {revision} ({files} files, {}, {seconds:.1} s) to {dir}",
                HumanBytes(bytes)
            )?;
        }
        Ok(Exit::Ok)
    }
}

/// Refuses a directory that holds anything.
fn check_target(dir: &Path) -> Result<(), Fatal> {
    let reject = |reason: String| Err(Fatal::new(Exit::DataDir, reason));
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => {
            reject(format!("{} can't be used: {error}; name a new directory", dir.display()))
        }
        Ok(mut files) => match files.next() {
            None if is_symlink_or_mount_point(dir) => reject(format!(
                "{0} is a link or another file system, which a backup can't take the place of; name a new directory in it: {0}/backup",
                dir.display()
            )),
            None => Ok(()),
            Some(_) => reject(format!(
                "{} is not empty; name a new directory for each backup",
                dir.display()
            )),
        },
    }
}

/// Refuses a directory within one of ours.
pub(super) fn check_not_nested(dir: &Path) -> Result<(), Fatal> {
    let (description, parent) = match find_enclosing_dir(dir) {
        None => return Ok(()),
        Some(EnclosingDir::DataDir(parent)) => ("the data directory", parent),
        Some(EnclosingDir::Backup(parent)) => ("the backup", parent),
    };
    let message = format!(
        "{} lies in {description} {}, where nothing else belongs; name a directory elsewhere",
        dir.display(),
        parent.display()
    );
    Err(Fatal::new(Exit::DataDir, message))
}

/// Whether what is written beside a directory would not be where its contents are: a link, or a place where something is mounted.
fn is_symlink_or_mount_point(dir: &Path) -> bool {
    let device = |path: &Path| {
        fs::symlink_metadata(path)
            .ok()
            .filter(|metadata| !metadata.is_symlink())
            .map(|metadata| metadata.dev())
    };
    device(dir).is_none_or(|own| device(&dir.join("..")) != Some(own))
}

fn interrupted(signal: &str) -> Fatal {
    Fatal::new(
        Exit::Interrupted,
        format!("{signal} cut the backup short; what had come was removed"),
    )
}

/// Takes the archive in, on a thread that may wait for the disk, and has it opened. It does not return before the thread has ended:
/// what it wrote can be removed then.
async fn receive(
    mut stream: BackupStream,
    dir: &Path,
    mut progress: Progress,
    mut signals: Signals,
) -> anyhow::Result<(Manifest, Position)> {
    let (sender, chunks) = channel(BACKUP_PIECES_MAX);
    let unpacking = tokio::task::spawn_blocking({
        let dir = dir.to_owned();
        move || {
            let mut received = 0;
            let unpacked = unpack::unpack(
                chunk_reader::ChunkReader::new(chunks),
                &dir,
                &mut |step| match step {
                    unpack::UnpackProgress::Total(bytes) => {
                        progress.set_total(ProgressTotal::Bytes(bytes))
                    }
                    unpack::UnpackProgress::Received(bytes) => {
                        received += bytes;
                        progress.update(ProgressAmount { entries: 0, bytes: received });
                    }
                },
            );
            progress.end(ProgressAmount { entries: 0, bytes: received });
            let manifest = unpacked?;
            let position = open(&dir.join(FOLDER), &manifest)?;
            Ok::<_, Fatal>((manifest, position))
        }
    });
    let forwarded = tokio::select! {
        forwarded = forward_chunks(&mut stream, &sender) => forwarded,
        signal = signals.next() => Err(interrupted(signal).into()),
    };
    drop(sender);
    let unpacked = unpacking.await.context("the thread that writes the backup broke off")?;
    // A stream that broke off is the cause of whatever is missing.
    forwarded?;
    Ok(unpacked?)
}

async fn forward_chunks(
    stream: &mut BackupStream,
    sender: &Sender<bytes::Bytes>,
) -> anyhow::Result<()> {
    loop {
        let chunk = stream.next_piece().await.map_err(|error| {
            anyhow::anyhow!("the backup broke off: {error}; what had come was removed. Look into the server's log, and try again")
        })?;
        // The other side stops taking pieces when something is wrong, and says itself what.
        let Some(chunk) = chunk else { return Ok(()) };
        if sender.send(chunk).await.is_err() {
            return Ok(());
        }
    }
}

/// Opens what has come, without changing it.
fn open(database: &Path, manifest: &Manifest) -> Result<Position, Fatal> {
    let position = kvstore_embedded::read_position(database).map_err(|error| {
        Fatal::new(Exit::Corrupt, format!("the backup can't be opened: {error}; try again"))
    })?;
    if position.revision < manifest.revision() {
        let (found, expected) = (position.revision, manifest.revision());
        let message = format!(
            "the backup ends at revision {found}, and the server promised {expected}; try again"
        );
        return Err(Fatal::new(Exit::Corrupt, message));
    }
    Ok(position)
}

/// The directory that a backup comes into. What is not whole goes with it.
struct PartialBackupDir(PathBuf);

impl PartialBackupDir {
    fn create(dir: &Path) -> Result<Self, Fatal> {
        let reject = |message: String| Fatal::new(Exit::DataDir, message);
        let Some(name) = dir.file_name() else {
            return Err(reject(format!("{} is not a name for a new directory", dir.display())));
        };
        let mut name = name.to_owned();
        name.push(".partial");
        let partial = dir.with_file_name(name);
        // It holds everything that the store does: nobody else may read it.
        match fs::DirBuilder::new().mode(0o700).create(&partial) {
            Ok(()) => Ok(Self(partial)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(reject(format!(
                "{} is there: another backup writes to it, or one was cut short; if none does, remove it and try again",
                partial.display()
            ))),
            Err(error) => Err(reject(format!("{} can't be made: {error}", partial.display()))),
        }
    }

    /// Gives it its name, once the names in it are on disk.
    fn publish(self, dir: &Path) -> Result<(), Fatal> {
        publish_backup(&self.0, dir).map_err(|error| {
            Fatal::new(
                Exit::DataDir,
                format!("the backup can't get its name, {}: {error}", dir.display()),
            )
        })
    }
}

impl Drop for PartialBackupDir {
    fn drop(&mut self) {
        match fs::remove_dir_all(&self.0) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let _ = writeln!(
                    io::stderr(),
                    "warning: {} could not be removed: {error}; remove it by hand",
                    self.0.display()
                );
            }
        }
    }
}
