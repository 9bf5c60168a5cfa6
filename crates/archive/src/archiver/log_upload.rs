//! Uploads the log in order, one object at a time, and retries each upload until it succeeds.
//!
//! The *cursor* is the last archived record, and the records after it are the *backlog*. If those
//! records have been purged or are corrupt, the uploader writes a *gap marker*, an empty object
//! that names the skipped range. The *base* snapshots, from which the latest state could be
//! restored, are then no longer usable for that, and a new snapshot is needed.
//!
//! Record numbers decide what is uploaded. The byte counts only trigger work and feed metrics:
//!
//! - `written_bytes` is the log that the store has appended since it was opened.
//! - `archived_bytes` is the uploaded part of `written_bytes`. A large difference starts an upload.
//! - `log_bytes` is the log that was uploaded since the last snapshot, and can trigger a snapshot.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::{EngineError, LogRecord, Reservation, job_health};

use super::{
    backoff::ArchiverBackoff,
    context::{ArchiverContext, report_progress_file_error},
    jobs,
    resume::ArchiveCursor,
    status::ArchiverStatus,
};
use crate::{
    error::ArchiveError,
    limits::{LOG_OBJECT_BYTES, LOG_OBJECT_BYTES_MIN},
    log_object,
    object::{ArchiveObject, ObjectKind},
};

/// The maximum time by which an upload starts early, so that it finishes within the upload
/// interval. An upload starts early by a quarter of the interval or by this duration, whichever is
/// less.
const UPLOAD_LEAD_TIME_MAX: Duration = Duration::from_millis(1_500);
/// The records of one log object are limited to the memory budget divided by this number.
const BUDGET_DIVISOR: u64 = 8;

struct LogUploader<'a> {
    context: &'a ArchiverContext,
    store: &'a Arc<str>,
    cursor: ArchiveCursor,
    /// Whether the last attempt to save the upload progress in the data directory failed.
    save_failed: bool,
    /// The memory reservation for one upload. The uploader keeps the reservation between uploads
    /// while it has a backlog. Otherwise, client requests on an overloaded server could take the
    /// memory, which would force small uploads just when the log grows fastest.
    memory: Option<Reservation>,
}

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
    let mut uploader = LogUploader { context, store, cursor, save_failed: false, memory: None };
    let mut schedule = UploadSchedule::new(context.options.every);

    loop {
        // Read `checked_at` and `written_bytes` before `end`. Once the log is archived up to `end`,
        // the status reports that everything up to that time and that byte count is archived. If
        // the two values were read after `end`, they could include a later write that has not been
        // uploaded.
        let is_finishing = context.finish.is_cancelled();
        let checked_at = Instant::now();
        let written_bytes = context.source.written_bytes();
        let (end, _) = context.source.last_applied();
        let archived = uploader.cursor.record.number;
        let has_backlog = end.number > archived;

        let is_due = {
            let mut status = context.status.lock();
            if !has_backlog {
                status.caught_up_at = Some(checked_at);
                status.archived_bytes = written_bytes;
                let is_restorable = status.base.is_some();
                if is_finishing && is_restorable {
                    return;
                }
            }
            is_finishing || schedule.is_due(&status, archived, written_bytes)
        };

        if has_backlog && is_due && schedule.backoff.has_elapsed(context) {
            match uploader.upload_until(end.number).await {
                Ok(()) => {
                    let mut status = context.status.lock();
                    status.caught_up_at = Some(checked_at);
                    status.archived_bytes = status.archived_bytes.max(written_bytes);
                    schedule.record_upload(checked_at);
                    continue;
                }
                Err(error) => {
                    let has_progressed = uploader.cursor.record.number > archived;
                    if has_progressed {
                        schedule.backoff = ArchiverBackoff::default();
                    }
                    report_failure(context, &mut schedule.backoff, &error);
                }
            }
        }

        uploader.memory = None;
        context.tick().await;
    }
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
        // If there is no snapshot yet, delay the first log upload by the usual time between
        // uploads, which gives a small store time to upload its snapshot first. Otherwise, a
        // crash could leave a location that contains only log objects. Such a location looks
        // used, but nothing can be restored from it.
        let awaits_first_snapshot = self.last_upload.is_none() && status.base.is_none();
        let waiting_since =
            if awaits_first_snapshot { Some(self.started) } else { self.last_upload };
        let has_period_elapsed = waiting_since.is_none_or(|since| since.elapsed() >= self.period);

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

impl LogUploader<'_> {
    async fn upload_until(&mut self, end: u64) -> Result<(), ArchiveError> {
        while self.cursor.record.number < end {
            self.upload_next().await?;
            // Yield so that health updates, snapshots and shutdown can proceed even if the object
            // store never blocks.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn upload_next(&mut self) -> Result<(), ArchiveError> {
        let ArchiverContext { archive, source, options, .. } = self.context;
        let bytes_max = LOG_OBJECT_BYTES.min(options.budget.limit() / BUDGET_DIVISOR);

        let records = match self.read_records(bytes_max) {
            Ok(records) => records,
            Err(error @ (EngineError::Purged | EngineError::Corrupt(_))) => {
                return self.mark_gap(&error).await;
            }
            Err(error) => return Err(ArchiveError::local(error)),
        };
        let bytes: u64 =
            records.iter().map(|record| (record.headers.len() + record.values.len()) as u64).sum();
        // A full read suggests that more records are waiting after this object.
        let has_backlog = bytes >= bytes_max;

        let before = (self.cursor.record, self.cursor.position);
        let Some((object, mut contents)) = log_object::encode(self.store, before, records)? else {
            return Ok(());
        };
        contents.shrink_to_fit();
        if !has_backlog && let Some(memory) = &mut self.memory {
            // There is no backlog, so only the compressed object needs memory until it has been
            // sent.
            let _ = memory.resize(memory.bytes().min(contents.len() as u64));
        }

        archive.put(object.to_string(), contents.into()).await?;
        if !has_backlog {
            self.memory = None;
        }

        self.advance(&object);
        // Records from before this startup are not part of `written_bytes`, so cap the archived
        // count.
        let mut status = self.context.status.lock();
        status.archived_bytes = (status.archived_bytes + bytes).min(source.written_bytes());
        status.log_bytes += bytes;
        Ok(())
    }

    /// Reads up to `bytes_max` of the log after the cursor if the budget has enough memory, and a
    /// small amount otherwise.
    fn read_records(&mut self, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError> {
        if self.memory.is_none() {
            // Reserve twice the size, because the records and the compressed object are in memory
            // at the same time.
            self.memory = self.context.options.budget.reserve(2 * bytes_max);
        }

        let bytes = if self.memory.is_some() { bytes_max } else { LOG_OBJECT_BYTES_MIN };
        self.context.source.read_after(self.cursor.record, bytes)
    }

    /// Writes a gap marker and then continues from the end of the log.
    async fn mark_gap(&mut self, cause: &EngineError) -> Result<(), ArchiveError> {
        let source = &self.context.source;
        let ArchiveCursor { record: before, position } = self.cursor;
        let written_bytes = source.written_bytes();
        let (end, end_position) = source.last_applied();
        source.retain_after(end.number);

        // The gap stays open until its marker is stored, so that retries do not log the gap again.
        let was_gap_open = {
            let mut status = self.context.status.lock();
            status.set_base(None);
            std::mem::replace(&mut status.has_open_gap, true)
        };
        if !was_gap_open {
            let corruption = matches!(cause, EngineError::Corrupt(_)).then(|| cause.to_string());
            tracing::error!(
                after_revision = position.revision.0,
                corruption,
                "the archive has a gap because the required log is no longer available; a new \
                 snapshot will be taken, and points in time within the gap cannot be restored"
            );
        }

        let marker = ArchiveObject::new(self.store, ObjectKind::Gap { before }, end, end_position);
        self.context.archive.put(marker.to_string(), Bytes::new()).await?;

        {
            let mut status = self.context.status.lock();
            status.has_open_gap = false;
            status.gaps += 1;
            status.archived_bytes = written_bytes;
        }
        self.advance(&marker);
        Ok(())
    }

    /// Moves the cursor past an uploaded object, saves the progress and releases the archived log.
    fn advance(&mut self, stored: &ArchiveObject) {
        let ArchiverContext { archive, source, status, .. } = self.context;
        self.cursor = ArchiveCursor::after(stored);

        let saved = source.save_progress(archive.location(), Some(stored.last));
        if !self.save_failed
            && let Err(error) = &saved
        {
            report_progress_file_error(error);
        }
        self.save_failed = saved.is_err();
        source.retain_after(stored.last.number);

        let mut status = status.lock();
        status.archived = Some(stored.last);
        if status.log_problem.is_some() {
            status.log_problem = None;
            job_health::clear(jobs::UPLOAD);
            tracing::info!("log archiving has resumed");
        }
    }
}
