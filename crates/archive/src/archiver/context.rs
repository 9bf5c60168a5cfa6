//! The options and state that the archiver's tasks share.

use std::{io, sync::Arc, time::Duration};

use kvstore_storage::{
    ArchiveHealth, ArchiveSource, Budget, Clock, EngineError, RecordId, background::CheckDatabase,
};
use kvstore_types::{Timestamp, limits::ARCHIVE_KEEP_SECONDS_DEFAULT};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{expected::ExpectedObjects, status::ArchiverStatus};
use crate::{
    archive::ArchiveHandle,
    limits::{CLOCK_TRUST_DELAY, STOP_TICK, TICK_MAX},
    time::has_elapsed,
};

/// The minimum number of polls during one upload interval.
const TICKS_PER_UPLOAD: u32 = 10;

/// The configuration of the archiver.
#[derive(Clone)]
pub struct ArchiverOptions {
    /// The upload interval, which bounds how far the archive lags behind the store.
    pub every: Duration,
    /// The retention period. If this is `None`, the archiver uses the period in the newest
    /// manifest, or the default period if no manifest records one.
    pub keep: Option<Duration>,
    pub check_database: CheckDatabase,
    /// The memory budget from which log uploads reserve their buffers.
    pub budget: Budget,
    pub clock: Arc<dyn Clock>,
}

pub(super) struct ArchiverContext {
    pub(super) archive: ArchiveHandle,
    /// The local store whose log and snapshots are archived.
    pub(super) source: Arc<dyn ArchiveSource>,
    pub(super) options: ArchiverOptions,
    pub(super) status: Mutex<ArchiverStatus>,
    /// The objects that the archive should contain according to the last scan. Scans, verifications
    /// and the publication of a snapshot all hold this lock, so they never overlap.
    pub(super) expected: tokio::sync::Mutex<ExpectedObjects>,
    /// The start time of the archiver, according to kvstore's monotonic clock (`Clock::now`).
    pub(super) started: Timestamp,
    /// Canceled when the server shuts down, which tells the archiver to upload the remaining log
    /// and then exit.
    pub(super) finish: CancellationToken,
    /// Canceled to stop all work immediately.
    pub(super) abort: CancellationToken,
}

impl ArchiverContext {
    pub(super) fn new(
        archive: ArchiveHandle,
        source: Arc<dyn ArchiveSource>,
        options: ArchiverOptions,
    ) -> Self {
        // Start with an active status on a leader, so that health reports include the archive even
        // before the archiver thread runs.
        let status = if source.role() == kvstore_storage::ArchiveRole::Leader {
            ArchiverStatus::for_new_session()
        } else {
            ArchiverStatus::default()
        };

        Self {
            archive,
            source,
            started: options.clock.now(),
            options,
            status: Mutex::new(status),
            expected: tokio::sync::Mutex::default(),
            finish: CancellationToken::new(),
            abort: CancellationToken::new(),
        }
    }

    pub(super) fn retention_period(&self) -> Duration {
        self.options
            .keep
            .or(self.status.lock().recorded_retention_period)
            .unwrap_or(Duration::from_secs(ARCHIVE_KEEP_SECONDS_DEFAULT))
    }

    /// Returns whether this store's data includes a record. Both its number and its incarnation
    /// must match.
    pub(super) fn is_local(&self, record: RecordId) -> bool {
        // The archiver uploads from the local log, so this store has every record of the same
        // incarnation up to the last archived one, even if the log has been purged since.
        let is_archived = self.status.lock().archived.is_some_and(|last| {
            last.incarnation == record.incarnation && record.number <= last.number
        });

        // A resume point is a record at which this store has been, such as the one it was restored
        // from, so it needs no log as proof. Any other record is local if the log continues from
        // it.
        is_archived
            || self.source.resume_points().contains(&record)
            || check_log_continues_from(&*self.source, record).is_ok()
    }

    /// Returns whether the archiver has run for `CLOCK_TRUST_DELAY` at this time. Retention waits
    /// that long before it trusts the clock, because a machine may boot with a clock that is far
    /// ahead, which would make every object look expired.
    pub(super) fn is_clock_trusted_at(&self, time: Timestamp) -> bool {
        has_elapsed(CLOCK_TRUST_DELAY, self.started, time)
    }

    pub(super) fn tick_interval(&self) -> Duration {
        (self.options.every / TICKS_PER_UPLOAD).min(TICK_MAX)
    }

    /// Sleeps until the next poll. The interval is much shorter during shutdown.
    pub(super) async fn tick(&self) {
        let sleep = tokio::time::sleep(self.tick_interval());
        let is_finishing = self.finish.run_until_cancelled(sleep).await.is_none();
        if is_finishing {
            tokio::time::sleep(STOP_TICK).await;
        }
    }

    pub(super) fn health(&self) -> Option<ArchiveHealth> {
        let (end, _) = self.source.last_applied();
        self.status.lock().health(end.number, self.options.every)
    }

    pub(super) fn publish_metrics(&self) {
        let health = self.health();
        let written_bytes = self.source.written_bytes();
        self.status.lock().publish_metrics(health.as_ref(), written_bytes);
    }
}

/// Succeeds if the local log can be read from directly after `record`. Only the outcome of the read
/// matters, so the read asks for no bytes.
pub(super) fn check_log_continues_from(
    source: &dyn ArchiveSource,
    record: RecordId,
) -> Result<(), EngineError> {
    source.read_after(record, 0)?;
    Ok(())
}

pub(super) fn report_progress_file_error(error: &io::Error) {
    tracing::warn!(%error, "cannot write the ARCHIVE file in the data directory; the next startup \
        will retain more log than necessary or wait for the object store");
}
