//! Starts and stops the tasks that run alongside the requests: the token refresh, the upkeep of
//! collections, and scheduled backups.

use std::{sync::Arc, time::Duration};

use kvstore_service::Service;
use kvstore_storage::SystemClock;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::token_file;
use crate::settings::ServerSettings;

/// The background tasks of a server. The token refresh continues until this value is canceled or
/// dropped, and the other tasks already stop when the shutdown begins.
pub(super) struct BackgroundTasks {
    stop_jobs: CancellationToken,
    stop_token_refresh: CancellationToken,
    _token_refresh_guard: DropGuard,
    backup: Option<JoinHandle<()>>,
}

impl BackgroundTasks {
    pub(super) fn spawn(
        settings: &ServerSettings,
        service: &Service,
        shutdown: &CancellationToken,
    ) -> Self {
        // Keep refreshing tokens while the last requests drain during shutdown.
        let stop_token_refresh = CancellationToken::new();
        let guard = stop_token_refresh.clone().drop_guard();
        spawn_token_refresh(settings, service, &stop_token_refresh);

        let stop_jobs = shutdown.child_token();
        tokio::spawn(service.clone().run_collection_tasks(stop_jobs.clone()));
        let backup = spawn_scheduled_backups(settings, service, &stop_jobs);

        Self { stop_jobs, stop_token_refresh, _token_refresh_guard: guard, backup }
    }

    pub(super) fn cancel(&self) {
        self.stop_jobs.cancel();
        self.stop_token_refresh.cancel();
    }

    /// Waits for a canceled backup to delete its partial files. If that takes too long, the next
    /// backup deletes them.
    pub(super) async fn wait_for_backup(&mut self, timeout: Duration) {
        if let Some(backup) = &mut self.backup {
            let _ = tokio::time::timeout(timeout, backup).await;
        }
    }
}

/// Spawns the tasks that track token changes until `stop` is canceled.
fn spawn_token_refresh(settings: &ServerSettings, service: &Service, stop: &CancellationToken) {
    tokio::spawn(service.clone().run_token_reloader(stop.clone()));
    if let Some(path) = settings.token_file.clone() {
        let reload_task = token_file::watch(path, service.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(reload_task));
    }
}

/// Returns `None` if no backups are scheduled.
fn spawn_scheduled_backups(
    settings: &ServerSettings,
    service: &Service,
    stop: &CancellationToken,
) -> Option<JoinHandle<()>> {
    let schedule = settings.backup.schedule(settings.free_space_floor_mb)?;
    let clock = Arc::new(SystemClock::default());
    Some(tokio::spawn(service.clone().run_scheduled_backups(schedule, clock, stop.clone())))
}
