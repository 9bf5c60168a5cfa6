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
use kvstore_archive::{CheckedArchive, is_archive};
use kvstore_embedded::{CHECK_MEMORY_MB, check_database, check_embedded};
use kvstore_objects::ArchiveLocation;
use kvstore_storage::{
    BackupDir, CheckFinding, CheckObserver, CheckProgress, CheckSummary, OpenError,
};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};

use self::report::{FindingPrinter, print_summary};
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
        let dir = self.dir.or(self.data_dir).unwrap_or_default();
        let location = parse_location(&dir)?;
        let is_archive = location.directory().is_none_or(is_archive);

        let unit = if is_archive { ProgressUnit::BytesOnly } else { ProgressUnit::Records };
        let progress = TerminalProgress::start(
            self.progress,
            unit,
            ProgressTotal::Items(0),
            ProgressAmount::default(),
        );
        let mut observer = FindingPrinter {
            progress,
            is_json: self.output_args.is_json(),
            findings: 0,
            processed: ProgressAmount::default(),
            output_error: None,
        };

        if self.restore {
            if let Some(dir) = location.directory().filter(|_| !is_archive) {
                return Err(wrong_directory::error_for(dir, "archive").into());
            }
            return block_on_multi_thread(drill::run(
                &location,
                self.temp_dir.as_deref(),
                observer,
                started,
            ));
        }

        if is_archive {
            return block_on_multi_thread(check_archive(&location, observer, started));
        }
        let checked = if BackupDir::is_backup(&dir) {
            check_backup(&dir, &mut observer)
        } else {
            let to_fatal = |error| match error {
                OpenError::NotADataDir { .. } | OpenError::Unusable { .. }
                    if !dir.join("IDENTITY").exists() =>
                {
                    wrong_directory::error_for(&dir, "data directory, backup or archive")
                }
                error => FatalError::from(error),
            };
            Ok(check_embedded(&dir, kvstore_cluster::check_log, &mut observer).map_err(to_fatal)?)
        };
        observer.progress.end(observer.processed);
        if let Some(error) = observer.output_error {
            return Err(error.into());
        }
        let CheckSummary { items, bytes, position, .. } = checked?;
        if observer.is_json {
            let (directory, is_intact) = (dir.display().to_string(), observer.findings == 0);
            output::print_json_line(&serde_json::json!({
                "sound": is_intact, "directory": directory, "findings": observer.findings, "records": items, "bytes": bytes,
                "seconds": started.elapsed().as_secs_f64(), "revision": position.map(|position| position.revision.0),
            }))?;
            return Ok(if is_intact { Exit::Ok } else { Exit::Corrupt });
        }
        let read_summary = format!(
            "{items} records, {}, in {:.1} s",
            HumanBytes(bytes),
            started.elapsed().as_secs_f64()
        );
        let upto = position
            .map_or(String::new(), |position| format!(", up to revision {}", position.revision));
        print_summary(&dir.display(), observer.findings, &format!("{read_summary}{upto}"))?;
        Ok(if observer.findings == 0 { Exit::Ok } else { Exit::Corrupt })
    }
}

/// Checks all objects in an archive and reports the restorable ranges.
async fn check_archive(
    location: &ArchiveLocation,
    mut observer: FindingPrinter,
    started: Instant,
) -> anyhow::Result<Exit> {
    let checked =
        kvstore_archive::check(&archive::open_for_reading(location)?, &mut observer).await;
    observer.progress.end(observer.processed);
    if let Some(error) = observer.output_error {
        return Err(error.into());
    }
    let CheckedArchive { read: CheckProgress { items, bytes, .. }, ranges: spans } =
        checked.map_err(FatalError::from)?;
    let (findings, seconds) = (observer.findings, started.elapsed().as_secs_f64());
    if observer.is_json {
        output::print_json_line(&serde_json::json!({
            "sound": findings == 0, "place": location.to_string(), "findings": findings, "objects": items, "bytes": bytes, "seconds": seconds,
            "restorable": spans.iter().map(archive::restorable_range_json).collect::<Vec<_>>(),
        }))?;
    } else {
        spans.iter().try_for_each(|span| writeln!(io::stdout(), "restorable: {span}"))?;
        print_summary(
            location,
            findings,
            &format!("{items} objects, {}, in {seconds:.1} s", HumanBytes(bytes)),
        )?;
    }
    Ok(if findings == 0 { Exit::Ok } else { Exit::Corrupt })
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
            observer.finding(CheckFinding {
                location: "the backup".into(),
                key: None,
                description: fatal.to_string(),
            });
            return Ok(CheckSummary::default());
        }
    };
    observer
        .progress
        .begin_phase(ProgressUnit::BytesOnly, ProgressTotal::Bytes(backup.manifest().bytes()));
    let errors = backup.verify(&mut |bytes| {
        observer.processed.bytes += bytes;
        observer.progress.update(observer.processed);
    });
    observer.progress.begin_phase(ProgressUnit::Records, ProgressTotal::Items(0));
    observer.processed = ProgressAmount::default();
    for fault in errors {
        observer.finding(CheckFinding {
            location: "the backup".into(),
            key: None,
            description: fault.to_string(),
        });
    }
    Ok(check_database(&backup.data_dir(), CHECK_MEMORY_MB, observer))
}
