//! `kvstore backup`: downloads a consistent backup from a running server into a directory.
//!
//! The backup is written to a sibling directory with the suffix `.partial`. That directory is
//! renamed to the target once the backup has been synced to disk and verified.

mod chunk_reader;
mod receive;
mod target;
mod unpack;

use std::{io::Write, path::PathBuf, time::Instant};

use clap::Args;
use indicatif::HumanBytes;
use kvstore_storage::Position;
use kvstore_transfer::{ProgressTotal, ProgressUnit};
use kvstore_types::backup::Manifest;

pub(super) use self::target::check_not_nested;
use self::target::{PartialBackupDir, check_target};
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::{BACKUP_HELP, Exit},
    resources::keep_files_private,
    terminal::{
        output::{self, OutputArgs},
        progress::{ProgressMode, TerminalProgress},
        streams,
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

        let progress =
            TerminalProgress::start(self.progress, ProgressUnit::BytesOnly, ProgressTotal::Unknown);
        let (manifest, position) =
            receive::receive_backup(stream, partial.path(), progress).await?;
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
                streams::stdout(),
                "backed up revision {revision} ({files} files, {}, {seconds:.1} s) to {dir}",
                HumanBytes(bytes)
            )?;
        }
        Ok(())
    }
}
