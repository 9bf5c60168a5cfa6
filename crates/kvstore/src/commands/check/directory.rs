//! Checks a data directory or a backup, for `kvstore check`.

use std::{path::Path, time::Instant};

use indicatif::HumanBytes;
use kvstore_embedded::{CHECK_MEMORY_MB, check_database, check_embedded};
use kvstore_storage::{BackupDir, CheckFinding, CheckObserver, CheckSummary, OpenError};
use kvstore_transfer::{ProgressTotal, ProgressUnit};

use super::report::{FindingPrinter, exit_for, print_summary};
use crate::{commands::wrong_directory, error::FatalError, exit::Exit, terminal::output};

/// Checks a backup or a data directory and prints the result.
pub(super) fn check_directory(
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

fn explain_open_error(dir: &Path, error: OpenError) -> FatalError {
    let is_rejected = matches!(error, OpenError::NotADataDir { .. } | OpenError::Unusable { .. });

    // Every data directory has an IDENTITY file, so without that file the path is probably wrong.
    if is_rejected && !dir.join("IDENTITY").exists() {
        return wrong_directory::error_for(dir, "data directory, backup or archive");
    }
    FatalError::from(error)
}
