//! `ArchiverContext`: what the parts of the archiver share.

use std::{io, sync::Arc, time::Duration};

use kvstore_storage::{
    ArchiveHealth, ArchiveSource, Budget, Clock, RecordId, background::CheckDatabase,
};
use kvstore_types::{Timestamp, limits::ARCHIVE_KEEP_SECONDS_DEFAULT};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{expected::ExpectedObjects, status::ArchiverStatus};
use crate::{
    archive::Archive,
    limits::{STOP_TICK, TICK_MAX},
};

/// How a store is archived.
#[derive(Clone)]
pub struct ArchiverOptions {
    /// How far the archive may be behind.
    pub every: Duration,
    /// The retention period. If it is `None`, the period that is recorded in the archive applies, or else the default.
    pub keep: Option<Duration>,
    pub check_database: CheckDatabase,
    /// Log that is on its way is taken out of this.
    pub budget: Budget,
    pub clock: Arc<dyn Clock>,
}

pub(super) struct ArchiverContext {
    pub(super) archive: Archive,
    pub(super) source: Arc<dyn ArchiveSource>,
    pub(super) options: ArchiverOptions,
    pub(super) status: Mutex<ArchiverStatus>,
    /// This lock is held during each scan and verification and while a snapshot is published, so that none of them sees half of another.
    pub(super) expected: tokio::sync::Mutex<ExpectedObjects>,
    /// When the archiver was started, by the clock that does not jump.
    pub(super) started: Timestamp,
    /// The server stops: the rest is uploaded.
    pub(super) finish: CancellationToken,
    /// All work ends.
    pub(super) abort: CancellationToken,
}

impl ArchiverContext {
    pub(super) fn new(
        archive: Archive,
        source: Arc<dyn ArchiveSource>,
        options: ArchiverOptions,
    ) -> Self {
        // Health must not show a leader without its archive, before its thread has begun.
        let status = if source.role() == kvstore_storage::ArchiveRole::Leader {
            ArchiverStatus::for_new_session()
        } else {
            ArchiverStatus::default()
        };
        let (expected, finish, abort) = Default::default();
        Self {
            archive,
            source,
            started: options.clock.now(),
            options,
            status: Mutex::new(status),
            expected,
            finish,
            abort,
        }
    }

    pub(super) fn keep(&self) -> Duration {
        self.options
            .keep
            .or(self.status.lock().recorded_keep)
            .unwrap_or(Duration::from_secs(ARCHIVE_KEEP_SECONDS_DEFAULT))
    }

    /// Whether this store's data includes a record.
    pub(super) fn is_local(&self, record: RecordId) -> bool {
        let is_archived = self.status.lock().archived.is_some_and(|last| {
            last.incarnation == record.incarnation && record.number <= last.number
        });
        is_archived
            || self.source.resume_points().contains(&record)
            || self.source.read_after(record, 0).is_ok()
    }

    pub(super) fn tick_interval(&self) -> Duration {
        (self.options.every / 10).min(TICK_MAX)
    }

    /// Waits until it is time to look again: a moment only, once the server stops.
    pub(super) async fn tick(&self) {
        if self.finish.run_until_cancelled(tokio::time::sleep(self.tick_interval())).await.is_none()
        {
            tokio::time::sleep(STOP_TICK).await;
        }
    }

    pub(super) fn health(&self) -> Option<ArchiveHealth> {
        let (end, _) = self.source.last_applied();
        self.status.lock().health(end.number, self.options.every)
    }

    pub(super) fn publish_metrics(&self) {
        let (health, written_bytes) = (self.health(), self.source.written_bytes());
        self.status.lock().publish_metrics(health.as_ref(), written_bytes);
    }
}

pub(super) fn report_progress_file_error(error: &io::Error) {
    tracing::warn!(%error, "the file ARCHIVE can't be written: the next start holds more log than needed, or asks the storage first");
}
