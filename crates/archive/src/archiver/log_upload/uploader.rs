//! Uploads the log after the [cursor](crate::archiver::cursor::ArchiveCursor), one object at a time.
//!
//! If those records have been purged or are corrupt, the uploader writes a gap marker for them
//! instead. The latest state can then only be restored after a new snapshot.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::{EngineError, LogRecord, Reservation, job_health};

use crate::{
    archiver::{
        context::{ArchiverContext, report_progress_file_error},
        cursor::ArchiveCursor,
        jobs,
    },
    error::ArchiveError,
    limits::{LOG_OBJECT_BYTES, LOG_OBJECT_BYTES_MIN},
    log_object,
    object::{ArchiveObject, ObjectKind},
};

/// The records of one log object are limited to the memory budget divided by this number.
const BUDGET_DIVISOR: u64 = 8;

pub(super) struct LogUploader<'a> {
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

impl<'a> LogUploader<'a> {
    pub(super) const fn new(
        context: &'a ArchiverContext,
        store: &'a Arc<str>,
        cursor: ArchiveCursor,
    ) -> Self {
        Self { context, store, cursor, save_failed: false, memory: None }
    }

    /// Returns the number of the last archived record.
    pub(super) const fn last_archived(&self) -> u64 {
        self.cursor.record.number
    }

    pub(super) fn release_memory(&mut self) {
        self.memory = None;
    }

    pub(super) async fn upload_until(&mut self, end: u64) -> Result<(), ArchiveError> {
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
        // A read below the limit is taken as the end of the backlog, after which the memory
        // reservation is released.
        let is_last_object = bytes < bytes_max;

        let before = (self.cursor.record, self.cursor.position);
        let Some((object, mut contents)) = log_object::encode(self.store, before, records)? else {
            return Ok(());
        };
        contents.shrink_to_fit();
        if is_last_object && let Some(memory) = &mut self.memory {
            // From now on, only the compressed object needs memory.
            let _ = memory.resize(memory.bytes().min(contents.len() as u64));
        }

        archive.put(object.to_string(), contents.into()).await?;
        if is_last_object {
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
            // No existing snapshot can restore the latest state across the gap.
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
