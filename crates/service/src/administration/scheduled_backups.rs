//! Runs scheduled backups. At each interval, the store is backed up into a directory and the new
//! backup is verified. Only then are old backups removed.
//!
//! The schedule has no other persistent state, so after a restart it continues from the newest
//! backup in the directory. `BackupCollection` defines the directory's layout.

use std::{
    io::ErrorKind,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{
    BackupCollection, BackupDir, BackupError, CheckFinding, Clock, Maintenance, NewBackup,
    background::{self, CheckDatabase, IoThrottle, first_finding},
    job_health,
};
use kvstore_types::{Revision, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::{
    PreparedBackup, Service, ServiceError,
    limits::{
        BACKUP_RETRY_SECONDS_MAX, BACKUP_RETRY_SECONDS_MIN, SCHEDULE_POLL_SECONDS,
        SCHEDULED_BACKUP_BYTES_PER_SECOND,
    },
};

const BACKUP_JOB: &str = "create a scheduled backup";

/// The settings for scheduled backups.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The directory that contains the backups. It must already exist.
    pub dir: PathBuf,
    /// The interval between the start of one backup and the start of the next.
    pub interval: Duration,
    /// The number of backups to keep, which is at least one.
    pub keep: usize,
    pub check_database: CheckDatabase,
    /// The amount of disk space that must remain free in the backup directory.
    pub free_space_floor_bytes: u64,
}

/// The reason why a scheduled backup failed.
#[derive(Debug, thiserror::Error)]
enum ScheduledBackupError {
    #[error(transparent)]
    Checkpoint(#[from] ServiceError),
    #[error(transparent)]
    Write(#[from] BackupError),
    #[error("{error}; {others}")]
    FullWithOtherBackups { error: BackupError, others: String },
    #[error(
        "the backup failed checksum verification and was removed: {0}. Check the backup disk for \
         errors (dmesg)"
    )]
    ChecksumMismatch(String),
    #[error(
        "the backup was removed because the store's own data is corrupt: {0}. Check the data disk \
         for errors (dmesg). Save the newer writes with `kvstore export --skip-unreadable` before \
         you restore an earlier backup"
    )]
    StoreCorrupt(String),
    #[error("the backup was interrupted")]
    Interrupted,
}

impl ScheduledBackupError {
    /// Names the backups of other stores if the disk is full, because they may be the cause.
    fn from_write(error: BackupError, backups: &BackupCollection) -> Self {
        if let BackupError::Write { source, .. } = &error
            && matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
            && let Some(others) = backups.describe_other_stores()
        {
            return Self::FullWithOtherBackups { error, others };
        }
        Self::Write(error)
    }

    /// Returns the text for the health response, which needs no token and so must not name keys.
    fn public_text(&self) -> String {
        match self {
            Self::StoreCorrupt(_) => "the store's data is corrupt".to_owned(),
            other => other.to_string(),
        }
    }
}

/// The summary of a successful backup.
struct CompletedBackup {
    path: PathBuf,
    revision: Revision,
    bytes: u64,
    /// The number of old backups that were removed.
    removed: usize,
}

impl Service {
    /// Runs scheduled backups until `stop` is canceled. It returns immediately if the store has no
    /// local files to back up.
    pub async fn run_scheduled_backups(
        self,
        schedule: BackupSchedule,
        clock: Arc<dyn Clock>,
        stop: CancellationToken,
    ) {
        let Some(identity) = self.store.maintenance().and_then(Maintenance::identity) else {
            return;
        };

        let backups = BackupCollection::new(&schedule.dir, &identity);
        let last = last_backup_before(&backups, clock.wall()).await;
        self.backup_tracker.start(schedule.interval, last, Arc::clone(&clock));

        // Backups are dated by `clock.wall()`, but they are scheduled by `clock.now()`, which does
        // not follow jumps of the wall clock.
        let next_in_seconds =
            last.map_or(0, |last| seconds_until(plus(last, schedule.interval), clock.wall()));
        let mut due = clock.now().plus_seconds(next_in_seconds);
        tracing::info!(directory = %schedule.dir.display(), next_in_seconds, keep = schedule.keep, "scheduled backups enabled");

        let mut failures = 0;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep_until(&*clock, due) => {}
            }

            let timer = Instant::now();
            let started_at = clock.wall();
            let next_due = plus(clock.now(), schedule.interval);
            let result = self.create_backup(&backups, &schedule, started_at, &stop).await;
            if stop.is_cancelled() {
                return;
            }

            match result {
                Ok(backup) => {
                    self.report_backup_success(&backup, started_at, timer.elapsed());
                    failures = 0;
                    due = next_due;
                }
                Err(error) => {
                    let wait = retry_delay(failures).min(schedule.interval);
                    failures += 1;
                    due = plus(clock.now(), wait);
                    self.report_backup_failure(&error, wait);
                }
            }
        }
    }

    fn report_backup_success(
        &self,
        backup: &CompletedBackup,
        started_at: Timestamp,
        duration: Duration,
    ) {
        tracing::info!(
            path = %backup.path.display(),
            revision = backup.revision.0,
            bytes = backup.bytes,
            seconds = duration.as_secs(),
            removed = backup.removed,
            "scheduled backup completed and verified"
        );

        job_health::clear(BACKUP_JOB);
        self.backup_tracker.succeeded(started_at);
    }

    fn report_backup_failure(&self, error: &ScheduledBackupError, retry_delay: Duration) {
        let next_try_in_seconds = retry_delay.as_secs();
        tracing::error!(%error, next_try_in_seconds, "scheduled backup failed; \
            earlier backups are kept");

        job_health::record_failure(BACKUP_JOB, error.public_text());
        let has_found_damage = matches!(error, ScheduledBackupError::StoreCorrupt(_));
        self.backup_tracker.failed(has_found_damage);
    }

    async fn create_backup(
        &self,
        backups: &BackupCollection,
        schedule: &BackupSchedule,
        now: Timestamp,
        stop: &CancellationToken,
    ) -> Result<CompletedBackup, ScheduledBackupError> {
        // Prepare the directory first, so that no checkpoint is created if the directory is
        // unusable.
        let prepared = on_background_thread({
            let backups = backups.clone();
            move || backups.begin(now)
        });
        let new = prepared.await??;

        let backup = tokio::select! {
            () = stop.cancelled() => return Err(ScheduledBackupError::Interrupted),
            backup = self.begin_backup(stop) => backup?,
        };

        let backups = backups.clone();
        let schedule = schedule.clone();
        // This token is a child of `stop`, and it is also canceled if the store's disk stays full.
        let abort = backup.transfer().revoked().clone();
        on_background_thread(move || write(&backups, &schedule, new, backup, abort)).await?
    }
}

/// Returns the start time of the newest complete backup. Backups dated in the future, which were
/// created while the clock was ahead, are ignored.
async fn last_backup_before(backups: &BackupCollection, now: Timestamp) -> Option<Timestamp> {
    let backups = backups.clone();
    let read = on_background_thread(move || {
        backups.remove_leftovers();
        if let Some(others) = backups.describe_other_stores() {
            tracing::warn!("{others}");
        }
        backups.complete_backups()
    });

    // If the directory is unreadable, the next backup reports the error.
    let complete = read.await.ok()?.ok()?;
    complete.iter().map(|backup| backup.started_at).find(|started_at| *started_at <= now)
}

/// Writes, verifies and finalizes a backup, and then removes old backups. This function blocks.
fn write(
    backups: &BackupCollection,
    schedule: &BackupSchedule,
    new: NewBackup,
    backup: PreparedBackup,
    stop: CancellationToken,
) -> Result<CompletedBackup, ScheduledBackupError> {
    let manifest = backup.manifest();
    let revision = manifest.revision();
    let bytes = manifest.bytes();

    let mut throttle = IoThrottle::new(SCHEDULED_BACKUP_BYTES_PER_SECOND, stop);
    new.write(manifest, schedule.free_space_floor_bytes, |file| backup.open(file), &mut |bytes| {
        throttle.wait_blocking(bytes)
    })
    .map_err(|error| ScheduledBackupError::from_write(error, backups))?;

    // Release the checkpoint's disk space before the slow verification.
    drop(backup);
    verify(&new, schedule, throttle)?;
    let path = new.finish()?;

    // The new backup succeeded even if this fails, and the next backup will retry the removal.
    let removed = backups.remove_old(schedule.keep, &path);
    job_health::record_without_retry("delete old backups", &removed);
    Ok(CompletedBackup { path, revision, bytes, removed: removed.unwrap_or_default() })
}

/// Verifies a backup by reading all of it, as `kvstore check` does.
fn verify(
    new: &NewBackup,
    schedule: &BackupSchedule,
    mut throttle: IoThrottle,
) -> Result<(), ScheduledBackupError> {
    let backup_dir = BackupDir::open_metadata(new.path())?;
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

async fn on_background_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ScheduledBackupError> {
    background::run_in_background_thread("backup", work)
        .await
        .ok_or(ScheduledBackupError::Interrupted)
}

/// Waits until `due`. It polls the clock because timers do not advance while the machine is
/// suspended.
async fn sleep_until(clock: &dyn Clock, due: Timestamp) {
    loop {
        let remaining = seconds_until(due, clock.now());
        if remaining == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_secs(remaining.min(SCHEDULE_POLL_SECONDS))).await;
    }
}

/// Returns the seconds from `now` until `due`, rounded up.
fn seconds_until(due: Timestamp, now: Timestamp) -> u64 {
    u64::try_from(due.as_micros().saturating_sub(now.as_micros())).unwrap_or(0).div_ceil(1_000_000)
}

fn plus(time: Timestamp, wait: Duration) -> Timestamp {
    time.plus_seconds(wait.as_secs())
}

/// Returns the retry delay. It grows exponentially so that a disk that stays full does not flood
/// the log.
fn retry_delay(failures: u32) -> Duration {
    let doubled = BACKUP_RETRY_SECONDS_MIN.saturating_mul(2_u64.saturating_pow(failures));
    Duration::from_secs(doubled.min(BACKUP_RETRY_SECONDS_MAX))
}
