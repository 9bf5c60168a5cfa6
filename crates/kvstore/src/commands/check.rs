//! `kvstore check`: reads an entire data directory, backup or archive and reports any corruption,
//! without modifying anything.

mod drill;
mod report;

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Instant,
};

use clap::Args;
use indicatif::HumanBytes;
use kvstore_archive::CheckedArchive;
use kvstore_embedded::{CHECK_MEMORY_MB, check_database, check_embedded};
use kvstore_objects::ArchiveLocation;
use kvstore_storage::{
    BackupDir, CheckFinding, CheckObserver, CheckProgress, CheckSummary, OpenError,
};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};

use self::report::{FindingPrinter, exit_for, print_summary};
use super::{restore::parse_location, wrong_directory};
use crate::{
    client_args::server::block_on_multi_thread,
    error::FatalError,
    exit::Exit,
    serve::archive,
    terminal::{
        output::{self, OutputArgs},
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
        let progress = TerminalProgress::start(
            self.progress,
            unit,
            ProgressTotal::Items(0),
            ProgressAmount::default(),
        );
        let observer = FindingPrinter {
            progress,
            is_json: self.output_args.is_json(),
            findings: 0,
            processed: ProgressAmount::default(),
            output_error: None,
        };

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

/// Checks a backup or a data directory and prints the result.
fn check_directory(
    dir: &Path,
    mut observer: FindingPrinter,
    started: Instant,
) -> anyhow::Result<Exit> {
    let checked = if BackupDir::is_backup(dir) {
        check_backup(dir, &mut observer)
    } else {
        let summary = check_embedded(dir, kvstore_cluster::check_log, &mut observer)
            .map_err(|error| explain_open_error(dir, error))?;
        Ok(summary)
    };
    observer.finish()?;

    let CheckSummary { items, bytes, position, .. } = checked?;
    let findings = observer.findings;
    let seconds = started.elapsed().as_secs_f64();

    if observer.is_json {
        output::print_json_line(&serde_json::json!({
            "sound": findings == 0,
            "directory": dir.display().to_string(),
            "findings": findings,
            "records": items,
            "bytes": bytes,
            "seconds": seconds,
            "revision": position.map(|position| position.revision.0),
        }))?;
    } else {
        let read_summary = format!("{items} records, {}, in {seconds:.1} s", HumanBytes(bytes));
        let revision_note = match position {
            Some(position) => format!(", up to revision {}", position.revision),
            None => String::new(),
        };
        print_summary(&dir.display(), findings, &format!("{read_summary}{revision_note}"))?;
    }
    Ok(exit_for(findings))
}

fn explain_open_error(dir: &Path, error: OpenError) -> FatalError {
    let is_rejected = matches!(error, OpenError::NotADataDir { .. } | OpenError::Unusable { .. });

    // Every data directory has an IDENTITY file, so without that file the path is probably wrong.
    if is_rejected && !dir.join("IDENTITY").exists() {
        return wrong_directory::error_for(dir, "data directory, backup or archive");
    }
    FatalError::from(error)
}

/// Checks all objects in an archive and reports the restorable ranges.
async fn check_archive(
    location: &ArchiveLocation,
    mut observer: FindingPrinter,
    started: Instant,
) -> anyhow::Result<Exit> {
    let checked =
        kvstore_archive::check(&archive::open_for_reading(location)?, &mut observer).await;
    observer.finish()?;

    let CheckedArchive { read: CheckProgress { items, bytes, .. }, ranges } =
        checked.map_err(FatalError::from)?;
    let findings = observer.findings;
    let seconds = started.elapsed().as_secs_f64();

    if observer.is_json {
        output::print_json_line(&serde_json::json!({
            "sound": findings == 0,
            "place": location.to_string(),
            "findings": findings,
            "objects": items,
            "bytes": bytes,
            "seconds": seconds,
            "restorable": ranges.iter().map(archive::restorable_range_json).collect::<Vec<_>>(),
        }))?;
    } else {
        for range in &ranges {
            writeln!(io::stdout(), "restorable: {range}")?;
        }
        print_summary(
            location,
            findings,
            &format!("{items} objects, {}, in {seconds:.1} s", HumanBytes(bytes)),
        )?;
    }
    Ok(exit_for(findings))
}

/// Checks a backup by verifying the checksums of its files and then the records in them.
fn check_backup(dir: &Path, observer: &mut FindingPrinter) -> anyhow::Result<CheckSummary> {
    let backup = match BackupDir::open_metadata(dir) {
        Ok(backup) => backup,
        Err(error) => {
            let fatal = FatalError::from(error);
            if fatal.exit() != Exit::Corrupt {
                return Err(fatal.into());
            }

            // Corrupt metadata is a finding. No file can be verified without it, so the check ends.
            observer.finding(backup_finding(fatal.to_string()));
            return Ok(CheckSummary::default());
        }
    };

    let total = ProgressTotal::Bytes(backup.manifest().bytes());
    observer.progress.begin_phase(ProgressUnit::BytesOnly, total);
    let errors = backup.verify(&mut |bytes| {
        observer.processed.bytes += bytes;
        observer.progress.update(observer.processed);
    });

    observer.begin_record_phase();
    for error in errors {
        observer.finding(backup_finding(error.to_string()));
    }
    Ok(check_database(&backup.data_dir(), CHECK_MEMORY_MB, observer))
}

fn backup_finding(description: String) -> CheckFinding {
    CheckFinding { location: "the backup".into(), key: None, description }
}
