//! The archiver task that uploads the log. This file decides when to upload the *backlog*, which is
//! the log after the last archived record, and retries until `uploader.rs` has stored it.

mod uploader;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::job_health;

use self::uploader::LogUploader;
use super::{
    backoff::ArchiverBackoff, context::ArchiverContext, cursor::ArchiveCursor, jobs,
    status::ArchiverStatus,
};
use crate::{error::ArchiveError, limits::LOG_OBJECT_BYTES};

/// The maximum time by which an upload starts early, so that it finishes within the upload
/// interval. An upload starts early by a quarter of the interval or by this duration, whichever is
/// less.
const UPLOAD_LEAD_TIME_MAX: Duration = Duration::from_millis(1_500);

/// Decides when the next upload starts.
struct UploadSchedule {
    /// The usual time between the starts of two uploads.
    period: Duration,
    started: Instant,
    last_upload: Option<Instant>,
    backoff: ArchiverBackoff,
}

/// Uploads the log continuously. Returns once the server is shutting down and all writes can be
/// restored.
pub(super) async fn upload_log(context: &ArchiverContext, store: &Arc<str>, cursor: ArchiveCursor) {
    let mut uploader = LogUploader::new(context, store, cursor);
    let mut schedule = UploadSchedule::new(context.options.every);

    loop {
        let is_finishing = context.finish.is_cancelled();
        let end = LogEnd::read(context);
        let archived = uploader.last_archived();

        if end.record <= archived {
            let mut status = context.status.lock();
            status.caught_up_at = Some(end.read_at);
            status.archived_bytes = end.written_bytes;

            let has_usable_snapshot = status.base.is_some();
            if is_finishing && has_usable_snapshot {
                return;
            }
        } else {
            let is_due = is_finishing
                || schedule.is_due(&context.status.lock(), archived, end.written_bytes);
            if is_due && schedule.backoff.has_elapsed(context) {
                match upload_backlog(context, &mut uploader, &mut schedule, end).await {
                    // More log may have arrived, so look again at once and keep the memory.
                    Ok(()) => continue,
                    Err(error) => report_failure(context, &mut schedule.backoff, &error),
                }
            }
        }

        uploader.release_memory();
        context.tick().await;
    }
}

/// The end of the local log at one moment.
#[derive(Clone, Copy)]
struct LogEnd {
    record: u64,
    read_at: Instant,
    /// The amount of log that the store had appended since it was opened.
    written_bytes: u64,
}

impl LogEnd {
    fn read(context: &ArchiverContext) -> Self {
        // Read the record last, so that the other two values never include a later write.
        let read_at = Instant::now();
        let written_bytes = context.source.written_bytes();
        let (last, _) = context.source.last_applied();
        Self { record: last.number, read_at, written_bytes }
    }
}

async fn upload_backlog(
    context: &ArchiverContext,
    uploader: &mut LogUploader<'_>,
    schedule: &mut UploadSchedule,
    end: LogEnd,
) -> Result<(), ArchiveError> {
    let archived_before = uploader.last_archived();
    if let Err(error) = uploader.upload_until(end.record).await {
        let has_progressed = uploader.last_archived() > archived_before;
        if has_progressed {
            schedule.backoff = ArchiverBackoff::default();
        }
        return Err(error);
    }

    let mut status = context.status.lock();
    status.caught_up_at = Some(end.read_at);
    status.archived_bytes = status.archived_bytes.max(end.written_bytes);
    schedule.record_upload(end.read_at);
    Ok(())
}

fn report_failure(context: &ArchiverContext, backoff: &mut ArchiverBackoff, error: &ArchiveError) {
    if let Some(next_try_in_seconds) = backoff.fail(context, Duration::ZERO) {
        tracing::error!(%error, next_try_in_seconds, "failed to archive the log; retaining it \
            until the upload succeeds");
    }

    job_health::record_failure(jobs::UPLOAD, error);
    context.status.lock().log_problem = Some(error.to_string());
}

impl UploadSchedule {
    fn new(interval: Duration) -> Self {
        let lead_time = (interval / 4).min(UPLOAD_LEAD_TIME_MAX);
        Self {
            period: interval - lead_time,
            started: Instant::now(),
            last_upload: None,
            backoff: ArchiverBackoff::default(),
        }
    }

    /// Returns whether the log after the record `archived` should be uploaded now.
    fn is_due(&self, status: &ArchiverStatus, archived: u64, written_bytes: u64) -> bool {
        let has_period_elapsed = match self.last_upload {
            Some(last_upload) => last_upload.elapsed() >= self.period,
            // `base` is set once the archive has a snapshot from which the store can be restored.
            None if status.base.is_some() => true,
            // Give a small store time to upload its first snapshot. Otherwise, a crash could leave
            // a location with only log objects, which looks used but cannot be restored.
            None => self.started.elapsed() >= self.period,
        };

        let has_full_object =
            written_bytes.saturating_sub(status.archived_bytes) >= LOG_OBJECT_BYTES;
        let is_snapshot_waiting = status.awaited_record > archived;
        let is_retry = self.backoff.failures() > 0;
        has_full_object || is_snapshot_waiting || is_retry || has_period_elapsed
    }

    fn record_upload(&mut self, started: Instant) {
        self.last_upload = Some(started);
        self.backoff = ArchiverBackoff::default();
    }
}
