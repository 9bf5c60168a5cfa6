//! Tracks the results of scheduled backups for the health endpoint and the metrics.
//! `scheduled_backups/mod.rs` records them.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use kvstore_storage::Clock;
use kvstore_types::Timestamp;
use metrics::{Gauge, describe_gauge, gauge};

/// The status of scheduled backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupHealth {
    /// The start time of the last successful backup, if any.
    pub last: Option<Timestamp>,
    /// The time since `last`.
    pub age: Option<Duration>,
    /// Whether the last attempt failed.
    pub has_failed: bool,
}

/// The shared status of scheduled backups, which is empty if they are disabled.
#[derive(Clone, Default)]
pub(crate) struct BackupTracker(Arc<Mutex<Option<BackupState>>>);

struct BackupState {
    clock: Arc<dyn Clock>,
    last: Option<Timestamp>,
    has_failed: bool,
    /// Whether an attempt since the last success has found the store's own data corrupt.
    has_found_damage: bool,
    last_success_gauge: Gauge,
}

impl BackupTracker {
    /// Records that scheduled backups are enabled and registers their metrics.
    pub(crate) fn start(&self, interval: Duration, last: Option<Timestamp>, clock: Arc<dyn Clock>) {
        describe_gauge!("kvstore_backup_interval_seconds", "Interval between scheduled backups.");
        gauge!("kvstore_backup_interval_seconds").set(interval.as_secs_f64());

        describe_gauge!(
            "kvstore_backup_last_success_timestamp_seconds",
            "Unix time at which the last successful scheduled backup started, or 0 if there is \
             none."
        );
        let last_success_gauge = gauge!("kvstore_backup_last_success_timestamp_seconds");
        last_success_gauge.set(last.map_or(0.0, seconds));

        *self.lock() = Some(BackupState {
            clock,
            last,
            has_failed: false,
            has_found_damage: false,
            last_success_gauge,
        });
    }

    /// Records a successful backup that started at `started_at`.
    pub(crate) fn succeeded(&self, started_at: Timestamp) {
        if let Some(state) = &mut *self.lock() {
            state.last = Some(started_at);
            state.has_failed = false;
            state.has_found_damage = false;
            state.last_success_gauge.set(seconds(started_at));
        }
    }

    /// Records a failed backup. Corruption stays on record until a backup succeeds.
    pub(crate) fn failed(&self, has_found_damage: bool) {
        if let Some(state) = &mut *self.lock() {
            state.has_failed = true;
            state.has_found_damage |= has_found_damage;
        }
    }

    /// Returns a warning for the health response if a backup has found corrupt data in the store.
    pub(crate) fn damage(&self) -> Option<String> {
        let warning = "a scheduled backup found corrupt data in the store, so the earlier backups \
            are kept, but backups no longer cover new writes. Check the disk, and see the log for \
            details";
        let has_found_damage = self.lock().as_ref()?.has_found_damage;
        has_found_damage.then(|| warning.to_owned())
    }

    pub(crate) fn health(&self) -> Option<BackupHealth> {
        let state = self.lock();
        let BackupState { clock, last, has_failed, .. } = state.as_ref()?;

        let now = clock.wall().as_micros();
        let age = last.map(|last| {
            Duration::from_micros(u64::try_from(now.saturating_sub(last.as_micros())).unwrap_or(0))
        });
        Some(BackupHealth { last: *last, age, has_failed: *has_failed })
    }

    fn lock(&self) -> MutexGuard<'_, Option<BackupState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for BackupTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackupTracker").field(&self.health()).finish()
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "an f64 represents whole seconds exactly for millions of years"
)]
fn seconds(time: Timestamp) -> f64 {
    time.whole_seconds() as f64
}
