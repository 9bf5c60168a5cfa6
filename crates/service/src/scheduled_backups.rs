//! Scheduled backups: the store is copied into a directory every so often, the copy is checked, and
//! only then an old one is removed.
//!
//! What is in the directory is the schedule's memory: a start goes on from the last backup there.
//! How the copies lie in it is `BackupCollection`'s matter.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{
    BackupCollection, BackupDir, BackupError, Clock, Finding, NewBackup,
    background::{self, CheckDatabase, IoThrottle, first_finding},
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

/// When and where backups are made.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The directory that they lie in. It must be there.
    pub dir: PathBuf,
    /// From the begin of one to that of the next.
    pub interval: Duration,
    /// How many are kept; at least one.
    pub keep: usize,
    pub check_database: CheckDatabase,
    /// What stays free on their disk.
    pub free_space_floor_bytes: u64,
}

/// Why there is no new backup.
#[derive(Debug, thiserror::Error)]
enum ScheduledBackupError {
    #[error(transparent)]
    Checkpoint(#[from] ServiceError),
    #[error(transparent)]
    Write(#[from] BackupError),
    #[error(
        "the copy does not read back as it was written, and was removed: {0}. Look at the disk of the backups (dmesg)"
    )]
    ChecksumMismatch(String),
    #[error(
        "the copy has damage of the store itself, and was removed: {0}. Look at the disk of the data (dmesg), and restore a backup"
    )]
    StoreCorrupt(String),
    #[error("it was cut short")]
    Interrupted,
}

/// A backup that was made.
struct CompletedBackup {
    path: PathBuf,
    revision: Revision,
    bytes: u64,
    /// Old ones that were removed for it.
    removed: usize,
}

impl Service {
    /// Makes backups until it is stopped. A store that has no files of its own makes none.
    pub async fn run_scheduled_backups(
        self,
        schedule: BackupSchedule,
        clock: Arc<dyn Clock>,
        stop: CancellationToken,
    ) {
        let Some(identity) = self.store.identity() else { return };
        let backups = BackupCollection::new(&schedule.dir, &identity);
        let last = last_backup_before(&backups, clock.wall()).await;
        self.backup_tracker.start(schedule.interval, last, Arc::clone(&clock));
        let next_in_seconds =
            last.map_or(0, |last| seconds_until(plus(last, schedule.interval), clock.wall()));
        let mut due = clock.now().plus_seconds(next_in_seconds);
        tracing::info!(directory = %schedule.dir.display(), next_in_seconds, keep = schedule.keep, "backups are made on a schedule");
        let mut failures = 0;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep_until(&*clock, due) => {}
            }
            let (timer, started_at, next) =
                (Instant::now(), clock.wall(), plus(clock.now(), schedule.interval));
            match self.create_backup(&backups, &schedule, started_at, &stop).await {
                _ if stop.is_cancelled() => return,
                Ok(CompletedBackup { path, revision, bytes, removed }) => {
                    let (path, seconds) = (path.display(), timer.elapsed().as_secs());
                    tracing::info!(%path, revision = revision.0, bytes, seconds, removed, "a backup was made and found sound");
                    (failures, due) = (0, next);
                    self.backup_tracker.succeeded(started_at);
                }
                Err(error) => {
                    let wait = retry_delay(failures).min(schedule.interval);
                    let next_try_in_seconds = wait.as_secs();
                    tracing::error!(%error, next_try_in_seconds, "a scheduled backup failed; those before it stay");
                    (failures, due) = (failures + 1, plus(clock.now(), wait));
                    self.backup_tracker.failed();
                }
            }
        }
    }

    async fn create_backup(
        &self,
        backups: &BackupCollection,
        schedule: &BackupSchedule,
        now: Timestamp,
        stop: &CancellationToken,
    ) -> Result<CompletedBackup, ScheduledBackupError> {
        // Before the store is asked for a copy: it would be made for a directory that can't take it.
        let prepared = on_background_thread({
            let backups = backups.clone();
            move || backups.begin(now)
        });
        let new = prepared.await??;
        let backup = tokio::select! {
            () = stop.cancelled() => return Err(ScheduledBackupError::Interrupted),
            backup = self.begin_backup(stop) => backup?,
        };
        let (backups, schedule, stop) = (backups.clone(), schedule.clone(), stop.clone());
        on_background_thread(move || write(&backups, &schedule, new, backup, stop)).await?
    }
}

/// The newest whole backup that is not from the future, as one is that was made while the clock was ahead.
async fn last_backup_before(backups: &BackupCollection, now: Timestamp) -> Option<Timestamp> {
    let backups = backups.clone();
    let read = move || {
        backups.remove_leftovers();
        backups.complete_backups()
    };
    // An unreadable directory is an error of the next backup.
    let complete = on_background_thread(read).await.ok()?.ok()?;
    complete.iter().map(|backup| backup.started_at).find(|started_at| *started_at <= now)
}

/// Writes, checks and names a backup, and removes old ones. Blocks.
fn write(
    backups: &BackupCollection,
    schedule: &BackupSchedule,
    new: NewBackup,
    backup: PreparedBackup,
    stop: CancellationToken,
) -> Result<CompletedBackup, ScheduledBackupError> {
    let manifest = backup.manifest();
    let (revision, bytes) = (manifest.revision(), manifest.bytes());
    let mut throttle = IoThrottle::new(SCHEDULED_BACKUP_BYTES_PER_SECOND, stop);
    new.write(manifest, schedule.free_space_floor_bytes, |file| backup.open(file), &mut |bytes| {
        throttle.wait_blocking(bytes)
    })?;
    // What it held on to in the data directory is freed before the long check.
    drop(backup);
    verify(&new, schedule, throttle)?;
    let path = new.finish()?;
    // There is a new backup in any case; the next one removes what is left.
    let removed = backups.remove_old(schedule.keep, &path).unwrap_or_default();
    Ok(CompletedBackup { path, revision, bytes, removed })
}

/// Reads all of a backup, as `kvstore check` does.
fn verify(
    new: &NewBackup,
    schedule: &BackupSchedule,
    mut throttle: IoThrottle,
) -> Result<(), ScheduledBackupError> {
    let backup_dir = BackupDir::open_metadata(new.path())?;
    let errors = backup_dir.verify(&mut |bytes| drop(throttle.wait_blocking(bytes)));
    if let Some(error) = errors.into_iter().next() {
        return Err(ScheduledBackupError::ChecksumMismatch(match error {
            BackupError::Corrupt(reason) => reason,
            error => error.to_string(),
        }));
    }
    match first_finding(schedule.check_database, &backup_dir.data_dir(), &mut throttle) {
        _ if throttle.is_cancelled() => Err(ScheduledBackupError::Interrupted),
        Some(Finding { location: place, description: what, .. }) => {
            Err(ScheduledBackupError::StoreCorrupt(format!("{place}: {what}")))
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

/// Waits for a time. The clock counts while the machine sleeps, and timers do not.
async fn sleep_until(clock: &dyn Clock, due: Timestamp) {
    loop {
        let remaining = seconds_until(due, clock.now());
        if remaining == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_secs(remaining.min(SCHEDULE_POLL_SECONDS))).await;
    }
}

/// Whole seconds, the last one included.
fn seconds_until(due: Timestamp, now: Timestamp) -> u64 {
    u64::try_from(due.as_micros().saturating_sub(now.as_micros())).unwrap_or(0).div_ceil(1_000_000)
}

fn plus(time: Timestamp, wait: Duration) -> Timestamp {
    time.plus_seconds(wait.as_secs())
}

/// Soon at first; a disk that stays full is no reason to fill the log.
fn retry_delay(failures: u32) -> Duration {
    let doubled = BACKUP_RETRY_SECONDS_MIN.saturating_mul(1 << failures.min(16));
    Duration::from_secs(doubled.min(BACKUP_RETRY_SECONDS_MAX))
}
