//! `kvstore check`: reads an entire data directory, backup or archive and reports any corruption,
//! without modifying anything.

mod archive;
mod directory;
mod drill;
mod report;

use std::{path::PathBuf, time::Instant};

use clap::Args;
use kvstore_transfer::{ProgressTotal, ProgressUnit};

use self::{archive::check_archive, directory::check_directory, report::FindingPrinter};
use super::{archive_download::parse_location, wrong_directory};
use crate::{
    exit::Exit,
    runtime::block_on_multi_thread,
    terminal::{
        output::OutputArgs,
        progress::{ProgressMode, TerminalProgress},
    },
};

const HELP: &str = "Exit codes: 0 no corruption was found; 2 invalid usage; 3 the directory is in \
    use, does not belong to kvstore, or was written by a newer version; 4 the data is corrupt; 7 \
    the object storage is unreachable; 130 interrupted by a signal.\n\
    Each finding is printed on stdout as one line with its location, its key (with control \
    characters escaped) and the problem.\n\
    With `-o json`, each line is {\"finding\": {...}} or {\"note\": ...}, and the last line \
    summarizes the data read and the number of findings.";

/// Check a data directory, a backup or an archive for corruption
///
/// The check reads all data and changes nothing. Stop the server before you check its data
/// directory. An archive can be checked while it is in use.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct CheckCommand {
    /// Backup, data directory or archive location (`s3://BUCKET/PATH` or a directory)
    #[arg(value_name = "LOCATION")]
    dir: Option<PathBuf>,

    /// Data directory to check if no other location is specified
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR", required_unless_present = "dir")]
    data_dir: Option<PathBuf>,

    /// Test an archive by restoring it into a temporary directory
    ///
    /// The command opens and checks the restored store, and reports the age of its last write.
    #[arg(long)]
    restore: bool,

    /// Directory with enough space for the temporary data of `--restore` [default: `$TMPDIR` or
    /// `/tmp`]
    #[arg(long, value_name = "DIR", requires = "restore")]
    temp_dir: Option<PathBuf>,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    output_args: OutputArgs,
}

impl CheckCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        let started = Instant::now();
        // Clap requires at least one of the two arguments.
        let dir = self.dir.or(self.data_dir).unwrap_or_default();
        let location = parse_location(&dir)?;
        let is_archive = match location.directory() {
            Some(local_dir) => kvstore_archive::is_archive(local_dir),
            // Object storage can only hold an archive.
            None => true,
        };

        let unit = if is_archive { ProgressUnit::BytesOnly } else { ProgressUnit::Records };
        // The check sets the real total when it reports progress.
        let progress = TerminalProgress::start(self.progress, unit, ProgressTotal::Items(0));
        let observer = FindingPrinter::new(progress, &self.output_args);

        if self.restore {
            if !is_archive && let Some(dir) = location.directory() {
                return Err(wrong_directory::error_for(dir, "archive").into());
            }
            let drill = drill::run(&location, self.temp_dir.as_deref(), observer, started);
            return block_on_multi_thread(drill);
        }

        if is_archive {
            block_on_multi_thread(check_archive(&location, observer, started))
        } else {
            check_directory(&dir, observer, started)
        }
    }
}
