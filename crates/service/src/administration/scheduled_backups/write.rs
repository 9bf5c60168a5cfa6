//! Writes one scheduled backup to its directory and verifies it. Everything here blocks, so it runs
//! on a background thread.

use std::path::PathBuf;

use kvstore_storage::{
    BackupCollection, BackupDir, BackupError, CheckFinding, NewBackup,
    background::{IoThrottle, first_finding},
    job_health,
};
use kvstore_types::Revision;
use tokio_util::sync::CancellationToken;

use super::{error::ScheduledBackupError, schedule::BackupSchedule};
use crate::{PreparedBackup, limits::SCHEDULED_BACKUP_BYTES_PER_SECOND};

/// The summary of a successful backup.
pub(super) struct CompletedBackup {
    pub(super) path: PathBuf,
    pub(super) revision: Revision,
    pub(super) bytes: u64,
    /// The number of old backups that were removed.
    pub(super) removed: usize,
}

/// Writes, verifies and finalizes a backup, and then removes old backups. This function blocks.
pub(super) fn write_backup(
    backups: &BackupCollection,
    schedule: &BackupSchedule,
    destination: NewBackup,
    backup: PreparedBackup,
    stop: CancellationToken,
) -> Result<CompletedBackup, ScheduledBackupError> {
    let manifest = backup.manifest();
    let revision = manifest.revision();
    let bytes = manifest.bytes();

    let mut throttle = IoThrottle::new(SCHEDULED_BACKUP_BYTES_PER_SECOND, stop);
    destination
        .write(manifest, schedule.free_space_floor_bytes, |file| backup.open(file), &mut |bytes| {
            throttle.wait_blocking(bytes)
        })
        .map_err(|error| ScheduledBackupError::from_write(error, backups))?;

    // Release the checkpoint's disk space before the slow verification.
    drop(backup);
    verify(&destination, schedule, throttle)?;
    let path = destination.finish()?;

    // The new backup succeeded even if this fails, and the next backup will retry the removal.
    let removed = backups.remove_old(schedule.keep, &path);
    job_health::record_without_retry("delete old backups", &removed);
    Ok(CompletedBackup { path, revision, bytes, removed: removed.unwrap_or_default() })
}

/// Verifies a backup by reading all of it, as `kvstore check` does.
fn verify(
    destination: &NewBackup,
    schedule: &BackupSchedule,
    mut throttle: IoThrottle,
) -> Result<(), ScheduledBackupError> {
    let backup_dir = BackupDir::open_metadata(destination.path())?;
    // The throttle fails only if the backup is canceled, which is checked below.
    let errors = backup_dir.verify(&mut |bytes| drop(throttle.wait_blocking(bytes)));
    if let Some(error) = errors.into_iter().next() {
        return Err(ScheduledBackupError::ChecksumMismatch(match error {
            BackupError::Corrupt(reason) => reason,
            error => error.to_string(),
        }));
    }

    let finding = first_finding(schedule.check_database, &backup_dir.data_dir(), &mut throttle);
    if throttle.is_cancelled() {
        return Err(ScheduledBackupError::Interrupted);
    }
    match finding {
        Some(CheckFinding { location, description, .. }) => {
            Err(ScheduledBackupError::StoreCorrupt(format!("{location}: {description}")))
        }
        None => Ok(()),
    }
}
