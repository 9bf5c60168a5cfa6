//! Runs scheduled backups. At each interval, the store is backed up into a directory and the new
//! backup is verified. Only then are old backups removed.
//!
//! The schedule has no other persistent state, so after a restart it continues from the newest
//! backup in the directory. `BackupCollection` defines the directory's layout.

mod error;
mod schedule;
mod write;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{
    BackupCollection, Clock, Maintenance,
    background::{self},
    job_health,
};
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

pub use self::schedule::BackupSchedule;
use self::{
    error::ScheduledBackupError,
    write::{CompletedBackup, write_backup},
};
use crate::{
    Service,
    limits::{BACKUP_RETRY_SECONDS_MAX, BACKUP_RETRY_SECONDS_MIN, SCHEDULE_POLL_SECONDS},
};

const BACKUP_JOB: &str = "create a scheduled backup";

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
        let next_in_seconds = match last {
            Some(last) => seconds_until(plus(last, schedule.interval), clock.wall()),
            None => 0,
        };
        let mut start_time = clock.now().plus_seconds(next_in_seconds);
        tracing::info!(directory = %schedule.dir.display(), next_in_seconds, keep = schedule.keep, "scheduled backups enabled");

        let mut failures = 0;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep_until(&*clock, start_time) => {}
            }

            let timer = Instant::now();
            let started_at = clock.wall();
            let next_after_success = plus(clock.now(), schedule.interval);
            let result = self.create_backup(&backups, &schedule, started_at, &stop).await;
            if stop.is_cancelled() {
                return;
            }

            match result {
                Ok(backup) => {
                    self.report_backup_success(&backup, started_at, timer.elapsed());
                    failures = 0;
                    start_time = next_after_success;
                }
                Err(error) => {
                    let wait = retry_delay(failures).min(schedule.interval);
                    failures += 1;
                    start_time = plus(clock.now(), wait);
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
        let destination = prepared.await??;

        let backup = tokio::select! {
            () = stop.cancelled() => return Err(ScheduledBackupError::Interrupted),
            backup = self.begin_backup(stop) => backup?,
        };

        let backups = backups.clone();
        let schedule = schedule.clone();
        // This token is a child of `stop`, and it is also canceled if the store's disk stays full.
        let abort = backup.transfer().revoked().clone();
        on_background_thread(move || write_backup(&backups, &schedule, destination, backup, abort))
            .await?
    }
}

/// Returns the start time of the newest complete backup. Backups dated in the future, which were
/// created while the clock was ahead, are ignored. Also removes the leftovers of interrupted
/// backups, and warns about backups of other stores.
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

async fn on_background_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ScheduledBackupError> {
    background::run_in_background_thread("backup", work)
        .await
        .ok_or(ScheduledBackupError::Interrupted)
}

/// Waits until `start_time`. It polls the clock because timers do not advance while the machine is
/// suspended.
async fn sleep_until(clock: &dyn Clock, start_time: Timestamp) {
    loop {
        let remaining = seconds_until(start_time, clock.now());
        if remaining == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_secs(remaining.min(SCHEDULE_POLL_SECONDS))).await;
    }
}

/// Returns the seconds from `now` until `start_time`, rounded up.
fn seconds_until(start_time: Timestamp, now: Timestamp) -> u64 {
    u64::try_from(start_time.as_micros().saturating_sub(now.as_micros()))
        .unwrap_or(0)
        .div_ceil(1_000_000)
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
