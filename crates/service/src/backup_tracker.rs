//! How scheduled backups go on, for health and metrics. `scheduled_backups.rs` notes it.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use kvstore_storage::Clock;
use kvstore_types::Timestamp;
use metrics::{Gauge, describe_gauge, gauge};

/// How scheduled backups go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupHealth {
    /// When the last sound one was begun, if there is one.
    pub last: Option<Timestamp>,
    /// How long ago that was.
    pub age: Option<Duration>,
    /// Whether the last try failed.
    pub has_failed: bool,
}

/// What is known of scheduled backups: nothing where none are made. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct BackupTracker(Arc<Mutex<Option<BackupState>>>);

struct BackupState {
    clock: Arc<dyn Clock>,
    last: Option<Timestamp>,
    has_failed: bool,
    last_seconds: Gauge,
}

impl BackupTracker {
    /// From now on backups are made.
    pub(crate) fn start(&self, interval: Duration, last: Option<Timestamp>, clock: Arc<dyn Clock>) {
        describe_gauge!("kvstore_backup_interval_seconds", "Interval between scheduled backups.");
        gauge!("kvstore_backup_interval_seconds").set(interval.as_secs_f64());
        describe_gauge!(
            "kvstore_backup_last_success_timestamp_seconds",
            "Unix time at which the last successful scheduled backup started, or 0 if there is none."
        );
        let last_seconds = gauge!("kvstore_backup_last_success_timestamp_seconds");
        last_seconds.set(last.map_or(0.0, seconds));
        *self.lock() = Some(BackupState { clock, last, has_failed: false, last_seconds });
    }

    /// A sound one was begun at this time.
    pub(crate) fn succeeded(&self, started_at: Timestamp) {
        if let Some(state) = &mut *self.lock() {
            (state.last, state.has_failed) = (Some(started_at), false);
            state.last_seconds.set(seconds(started_at));
        }
    }

    pub(crate) fn failed(&self) {
        if let Some(state) = &mut *self.lock() {
            state.has_failed = true;
        }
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

#[expect(clippy::cast_precision_loss, reason = "whole seconds are exact for millions of years")]
fn seconds(time: Timestamp) -> f64 {
    time.whole_seconds() as f64
}
