//! Scheduled backups: the store is copied into a directory every so often, the copy is checked, and only then an old one is removed.
//!
//! What is in the directory is the schedule's memory: a start goes on from the last backup there. How the copies lie in it is
//! `BackupFolder`'s matter.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{
    BackupDir, BackupError, BackupFolder, Clock, Finding, NewBackup,
    background::{self, CheckDatabase, Pace, first_finding},
};
use kvstore_types::{Revision, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::{
    BackupAnswer, Service, ServiceError,
    limits::{
        BACKUP_RETRY_SECONDS_MAX, BACKUP_RETRY_SECONDS_MIN, SCHEDULE_LOOK_SECONDS,
        SCHEDULED_BACKUP_BYTES_PER_SECOND,
    },
};

/// When and where backups are made.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The directory that they lie in. It must be there.
    pub dir: PathBuf,
    /// From the begin of one to that of the next.
    pub every: Duration,
    /// How many are kept; at least one.
    pub keep: usize,
    pub check_database: CheckDatabase,
    /// What stays free on their disk.
    pub free_space_floor_bytes: u64,
}

/// Why there is no new backup.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Copy(#[from] ServiceError),
    #[error(transparent)]
    Write(#[from] BackupError),
    #[error(
        "the copy does not read back as it was written, and was removed: {0}. Look at the disk of the backups (dmesg)"
    )]
    Garbled(String),
    #[error(
        "the copy has damage of the store itself, and was removed: {0}. Look at the disk of the data (dmesg), and restore a backup"
    )]
    Damaged(String),
    #[error("it was cut short")]
    CutShort,
}

/// A backup that was made.
struct Made {
    path: PathBuf,
    revision: Revision,
    bytes: u64,
    /// Old ones that were removed for it.
    removed: usize,
}

impl Service {
    /// Makes backups until it is stopped. A store that has no files of its own makes none.
    pub async fn keep_backups(
        self,
        schedule: BackupSchedule,
        clock: Arc<dyn Clock>,
        stop: CancellationToken,
    ) {
        let Some(identity) = self.store.identity() else { return };
        let folder = BackupFolder::new(&schedule.dir, &identity);
        let last = last_before(&folder, clock.wall()).await;
        self.backup_record.start(schedule.every, last, Arc::clone(&clock));
        let next_in_seconds =
            last.map_or(0, |last| seconds_until(plus(last, schedule.every), clock.wall()));
        let mut due = clock.now().plus_seconds(next_in_seconds);
        tracing::info!(directory = %schedule.dir.display(), next_in_seconds, keep = schedule.keep, "backups are made on a schedule");
        let mut failures = 0;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = until(&*clock, due) => {}
            }
            let (began, begun, next) =
                (Instant::now(), clock.wall(), plus(clock.now(), schedule.every));
            match self.make_backup(&folder, &schedule, begun, &stop).await {
                _ if stop.is_cancelled() => return,
                Ok(Made { path, revision, bytes, removed }) => {
                    let (path, seconds) = (path.display(), began.elapsed().as_secs());
                    tracing::info!(%path, revision = revision.0, bytes, seconds, removed, "a backup was made and found sound");
                    (failures, due) = (0, next);
                    self.backup_record.succeeded(begun);
                }
                Err(error) => {
                    let wait = retry_wait(failures).min(schedule.every);
                    let next_try_in_seconds = wait.as_secs();
                    tracing::error!(%error, next_try_in_seconds, "a scheduled backup failed; those before it stay");
                    (failures, due) = (failures + 1, plus(clock.now(), wait));
                    self.backup_record.failed();
                }
            }
        }
    }

    async fn make_backup(
        &self,
        folder: &BackupFolder,
        schedule: &BackupSchedule,
        now: Timestamp,
        stop: &CancellationToken,
    ) -> Result<Made, Failure> {
        // Before the store is asked for a copy: it would be made for a directory that can't take it.
        let begun = on_quiet_thread({
            let folder = folder.clone();
            move || folder.begin(now)
        });
        let new = begun.await??;
        let backup = tokio::select! {
            () = stop.cancelled() => return Err(Failure::CutShort),
            backup = self.begin_backup(stop) => backup?,
        };
        let (folder, schedule, stop) = (folder.clone(), schedule.clone(), stop.clone());
        on_quiet_thread(move || write(&folder, &schedule, new, backup, stop)).await?
    }
}

/// The newest whole backup that is not from the future, as one is that was made while the clock was ahead.
async fn last_before(folder: &BackupFolder, now: Timestamp) -> Option<Timestamp> {
    let folder = folder.clone();
    let read = move || {
        folder.remove_leftovers();
        folder.whole()
    };
    // An unreadable directory is an error of the next backup.
    let whole = on_quiet_thread(read).await.ok()?.ok()?;
    whole.iter().map(|backup| backup.begun).find(|begun| *begun <= now)
}

/// Writes, checks and names a backup, and removes old ones. Blocks.
fn write(
    folder: &BackupFolder,
    schedule: &BackupSchedule,
    new: NewBackup,
    backup: BackupAnswer,
    stop: CancellationToken,
) -> Result<Made, Failure> {
    let manifest = backup.manifest();
    let (revision, bytes) = (manifest.revision(), manifest.bytes());
    let mut pace = Pace::new(SCHEDULED_BACKUP_BYTES_PER_SECOND, stop);
    new.write(manifest, schedule.free_space_floor_bytes, |file| backup.open(file), &mut |bytes| {
        pace.pass(bytes)
    })?;
    // What it held on to in the data directory is freed before the long check.
    drop(backup);
    check(&new, schedule, pace)?;
    let path = new.finish()?;
    // There is a new backup in any case; the next one removes what is left.
    let removed = folder.remove_old(schedule.keep, &path).unwrap_or_default();
    Ok(Made { path, revision, bytes, removed })
}

/// Reads all of a backup, as `kvstore check` does.
fn check(new: &NewBackup, schedule: &BackupSchedule, mut pace: Pace) -> Result<(), Failure> {
    let copy = BackupDir::open_lists(new.path())?;
    let faults = copy.verify(&mut |bytes| drop(pace.pass(bytes)));
    if let Some(fault) = faults.into_iter().next() {
        return Err(Failure::Garbled(match fault {
            BackupError::Damaged(reason) => reason,
            fault => fault.to_string(),
        }));
    }
    match first_finding(schedule.check_database, &copy.files(), &mut pace) {
        _ if pace.is_stopped() => Err(Failure::CutShort),
        Some(Finding { place, what, .. }) => Err(Failure::Damaged(format!("{place}: {what}"))),
        None => Ok(()),
    }
}

async fn on_quiet_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    background::on_quiet_thread("backup", work).await.ok_or(Failure::CutShort)
}

/// Waits for a time. The clock counts while the machine sleeps, and timers do not.
async fn until(clock: &dyn Clock, due: Timestamp) {
    loop {
        let left = seconds_until(due, clock.now());
        if left == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_secs(left.min(SCHEDULE_LOOK_SECONDS))).await;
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
fn retry_wait(failures: u32) -> Duration {
    let doubled = BACKUP_RETRY_SECONDS_MIN.saturating_mul(1 << failures.min(16));
    Duration::from_secs(doubled.min(BACKUP_RETRY_SECONDS_MAX))
}
