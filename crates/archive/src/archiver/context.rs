//! `Context`: what the parts of the archiver share.

use std::{io, sync::Arc, time::Duration};

use kvstore_storage::{ArchiveHealth, ArchiveSource, Budget, Clock, background::CheckDatabase};
use kvstore_types::Timestamp;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::status::Status;
use crate::{
    archive::Archive,
    limits::{STOP_TICK, TICK_MAX},
};

/// How a store is archived.
#[derive(Clone)]
pub struct ArchiverOptions {
    /// How far the archive may be behind.
    pub every: Duration,
    /// How far back every moment can be restored.
    pub keep: Duration,
    pub check_database: CheckDatabase,
    /// Log that is on its way is taken out of this.
    pub budget: Budget,
    pub clock: Arc<dyn Clock>,
}

pub(super) struct Context {
    pub(super) archive: Archive,
    pub(super) source: Arc<dyn ArchiveSource>,
    pub(super) options: ArchiverOptions,
    pub(super) status: Mutex<Status>,
    /// When the archiver was started, by the clock that does not jump.
    pub(super) started: Timestamp,
    /// The server stops: the rest is uploaded.
    pub(super) finish: CancellationToken,
    /// All work ends.
    pub(super) abort: CancellationToken,
}

impl Context {
    pub(super) fn new(archive: Archive, source: Arc<dyn ArchiveSource>, options: ArchiverOptions) -> Self {
        // Health must not show a leader without its archive, before its thread has begun.
        let status = if source.role() == kvstore_storage::ArchiveRole::Leader { Status::of_session() } else { Status::default() };
        let (finish, abort) = Default::default();
        Self { archive, source, started: options.clock.now(), options, status: Mutex::new(status), finish, abort }
    }

    pub(super) fn tick_length(&self) -> Duration {
        (self.options.every / 10).min(TICK_MAX)
    }

    /// Waits until it is time to look again: a moment only, once the server stops.
    pub(super) async fn tick(&self) {
        if self.finish.run_until_cancelled(tokio::time::sleep(self.tick_length())).await.is_none() {
            tokio::time::sleep(STOP_TICK).await;
        }
    }

    pub(super) fn health(&self) -> Option<ArchiveHealth> {
        let (end, _) = self.source.end();
        self.status.lock().health(end.number, self.options.every)
    }

    pub(super) fn publish_metrics(&self) {
        let (behind, written_bytes) = (self.health().map(|health| health.behind), self.source.written_bytes());
        self.status.lock().publish_metrics(behind.unwrap_or_default(), written_bytes);
    }
}

pub(super) fn report_note(error: &io::Error) {
    tracing::warn!(%error, "the file ARCHIVE can't be written: the next start holds more log than needed, or asks the storage first");
}
