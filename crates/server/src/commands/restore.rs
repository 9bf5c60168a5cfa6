//! `kvstore restore`: a data directory from a backup. No server runs while it does, and none is started.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
};

use clap::Args;
use indicatif::HumanBytes;
use kvstore_embedded::restore_embedded;
use kvstore_storage::BackupDir;
use rustix::process::geteuid;

use super::backup::check_place;
use crate::{
    error::Fatal,
    exit::{BACKUP_HELP, Exit},
    resources::keep_files_private,
    terminal::{
        amount::{Amount, Items, Total},
        output::{self, OutputArgs},
        progress::{Progress, Shown},
    },
};

/// Make a data directory from a backup
///
/// Every file's checksum is compared on the way. The new store has an identity of its own. Nothing is started.
#[derive(Debug, Args)]
#[command(after_help = BACKUP_HELP)]
pub(super) struct Restore {
    /// The directory that `kvstore backup` made
    backup: PathBuf,

    /// The data directory to make; it must not exist yet, be empty, or hold a store that was never written to
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,

    /// How progress is shown on stderr
    #[arg(long, value_name = "FORM", default_value = "auto")]
    progress: Shown,

    #[command(flatten)]
    answer: OutputArgs,
}

impl Restore {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        keep_files_private();
        check_place(&self.data_dir)?;
        let backup = BackupDir::open(&self.backup).map_err(Fatal::from)?;
        let (files, bytes) = (backup.manifest().files.len(), backup.manifest().bytes());
        let mut progress = Progress::start(self.progress, Items::Nothing, Total::Bytes(bytes), Amount::default());
        let mut copied = Amount::default();
        let restored = restore_embedded(&backup, &self.data_dir, &mut |bytes| {
            copied.bytes += bytes;
            progress.at(copied);
        });
        progress.end(copied);
        let restored = restored.map_err(Fatal::from)?;
        let dir = self.data_dir.display();
        if self.answer.is_json() {
            let directory = dir.to_string();
            output::print_line(&serde_json::json!({
                "revision": restored.position.revision.0, "files": files, "bytes": bytes, "directory": directory,
                "identity": restored.identity, "made_from": backup.manifest().identity,
            }))?;
            return Ok(Exit::Ok);
        }
        let bytes = HumanBytes(bytes);
        writeln!(io::stdout(), "restored revision {} ({files} files, {bytes}) into {dir}", restored.position.revision)?;
        writeln!(io::stdout(), "it is a store of its own, {}, made from {}", restored.identity, backup.manifest().identity)?;
        if fs::metadata(&self.data_dir)?.uid() == geteuid().as_raw() {
            writeln!(io::stdout(), "start it with: kvstore serve --data-dir {dir}")?;
        } else {
            writeln!(io::stdout(), "it belongs to the owner of that directory: start it as that user, or with: systemctl start kvstore")?;
        }
        Ok(Exit::Ok)
    }
}
