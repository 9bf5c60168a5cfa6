//! Uploads the log in order, one object at a time, and retries each upload until it succeeds. If
//! the required log has been purged, writes a gap marker instead.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::{EngineError, Reservation, job_health};

use super::{
    backoff::ArchiverBackoff,
    context::{ArchiverContext, report_progress_file_error},
    jobs,
    resume::ArchiveCursor,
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

/// Uploads the log continuously. Returns once the server is shutting down and all writes can be
/// restored.
pub(super) async fn upload_log(context: &ArchiverContext, store: &Arc<str>, cursor: ArchiveCursor) {
    let period = context.options.every - (context.options.every / 4).min(UPLOAD_LEAD_TIME_MAX);
    let mut uploader = LogUploader { context, store, cursor, save_failed: false, memory: None };
    let (started, mut last_upload, mut backoff) =
        (Instant::now(), None::<Instant>, ArchiverBackoff::default());
    loop {
        // Read `checked_at` and `written_bytes` before `end`. Once the log is archived up to `end`,
        // the status reports that everything up to that time and that byte count is archived. If
        // the two values were read after `end`, they could include a later write that has not been
        // uploaded.
        let (is_finishing, checked_at, written_bytes) =
            (context.finish.is_cancelled(), Instant::now(), context.source.written_bytes());
        let (end, archived) = (context.source.last_applied().0.number, uploader.cursor.0.number);
        let is_due = {
            let mut status = context.status.lock();
            if end <= archived {
                (status.caught_up_at, status.archived_bytes) = (Some(checked_at), written_bytes);
                if is_finishing && status.base.is_some() {
                    return;
                }
            }
            // If there is no snapshot yet, delay the first log upload by the usual time between
            // uploads, which gives a small store time to upload its snapshot first. Otherwise, a
            // crash could leave a location that contains only log objects. Such a location looks
            // used, but nothing can be restored from it.
            let last = last_upload.or(status.base.is_none().then_some(started));
            let has_full_object =
                written_bytes.saturating_sub(status.archived_bytes) >= LOG_OBJECT_BYTES;
            is_finishing
                || has_full_object
                || status.awaited_record > archived
                || backoff.failures() > 0
                || last.is_none_or(|last| last.elapsed() >= period)
        };
        if end > archived && is_due && backoff.has_elapsed(context) {
            match uploader.upload_until(end).await {
                Ok(()) => {
                    let mut status = context.status.lock();
                    (status.caught_up_at, status.archived_bytes) =
                        (Some(checked_at), status.archived_bytes.max(written_bytes));
                    (last_upload, backoff) = (Some(checked_at), ArchiverBackoff::default());
                    continue;
                }
                Err(error) => {
                    if uploader.cursor.0.number > archived {
                        backoff = ArchiverBackoff::default();
                    }
                    if let Some(next_try_in_seconds) = backoff.fail(context, Duration::ZERO) {
                        tracing::error!(%error, next_try_in_seconds, "failed to archive the log; \
                            retaining it until the upload succeeds");
                    }
                    job_health::record_failure(jobs::UPLOAD, &error);
                    context.status.lock().log_problem = Some(error.to_string());
                }
            }
        }

        uploader.memory = None;
        context.tick().await;
    }
}

impl LogUploader<'_> {
    async fn upload_until(&mut self, end: u64) -> Result<(), ArchiveError> {
        while self.cursor.0.number < end {
            self.upload_next().await?;
            // Yield so that health updates, snapshots and shutdown can proceed even if the object
            // store never blocks.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn upload_next(&mut self) -> Result<(), ArchiveError> {
        let ArchiverContext { archive, source, options, .. } = self.context;
        // Reserve twice the size, because the records and the compressed object are in memory at
        // the same time.
        let bytes_max = LOG_OBJECT_BYTES.min(options.budget.limit() / 8);
        self.memory = self.memory.take().or_else(|| options.budget.reserve(2 * bytes_max));
        let records = match source.read_after(
            self.cursor.0,
            if self.memory.is_some() { bytes_max } else { LOG_OBJECT_BYTES_MIN },
        ) {
            Ok(records) => records,
            Err(error @ (EngineError::Purged | EngineError::Corrupt(_))) => {
                return self.mark_gap(&error).await;
            }
            Err(error) => return Err(ArchiveError::local(error)),
        };
        let bytes: u64 =
            records.iter().map(|record| (record.headers.len() + record.values.len()) as u64).sum();
        let Some((object, mut contents)) = log_object::encode(self.store, self.cursor, records)?
        else {
            return Ok(());
        };
        contents.shrink_to_fit();
        if let Some(memory) = self.memory.as_mut().filter(|_| bytes < bytes_max) {
            // There is no backlog, so only the compressed object needs memory until it has been
            // sent.
            let _ = memory.resize(memory.bytes().min(contents.len() as u64));
        }

        archive.put(object.to_string(), contents.into()).await?;
        self.memory.take_if(|_| bytes < bytes_max);
        self.advance(&object);
        let mut status = self.context.status.lock();
        status.archived_bytes = (status.archived_bytes + bytes).min(source.written_bytes());
        status.log_bytes += bytes;
        Ok(())
    }

    /// Writes a gap marker and then continues from the end of the log.
    async fn mark_gap(&mut self, cause: &EngineError) -> Result<(), ArchiveError> {
        let (source, (before, position)) = (&self.context.source, self.cursor);
        let (written_bytes, (end, end_position)) = (source.written_bytes(), source.last_applied());
        source.retain_after(end.number);

        let is_new = {
            let mut status = self.context.status.lock();
            status.set_base(None);
            !std::mem::replace(&mut status.has_open_gap, true)
        };
        if is_new {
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
            (status.has_open_gap, status.gaps, status.archived_bytes) =
                (false, status.gaps + 1, written_bytes);
        }
        self.advance(&marker);
        Ok(())
    }

    fn advance(&mut self, stored: &ArchiveObject) {
        let ArchiverContext { archive, source, status, .. } = self.context;
        self.cursor = (stored.last, stored.position);
        let saved = source.save_progress(archive.location(), Some(stored.last));
        if let Some(error) = saved.as_ref().err().filter(|_| !self.save_failed) {
            report_progress_file_error(error);
        }
        self.save_failed = saved.is_err();
        source.retain_after(stored.last.number);

        let mut status = status.lock();
        status.archived = Some(stored.last);
        if status.log_problem.take().is_some() {
            job_health::clear(jobs::UPLOAD);
            tracing::info!("log archiving has resumed");
        }
    }
}
