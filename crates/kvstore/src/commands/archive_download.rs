//! Downloads a point in time from an archive into a data directory, for `kvstore restore`,
//! `kvstore undo` and `kvstore check --restore`.

use std::{io, path::Path};

use kvstore_archive::{
    ArchiveError, ArchiveRestoreOutcome, PointInTime, RestoreRequest, format_time,
};
use kvstore_embedded::{ArchiveRestore, DeletionFilter, StorageEngine, begin_restore};
use kvstore_objects::ArchiveLocation;
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_transfer::{ProgressAmount, ProgressTotal};
use kvstore_types::Revision;

use crate::{
    error::FatalError,
    serve::archive,
    terminal::{output::warn, progress::TerminalProgress},
};

/// Parses an argument as an archive location. A path that is not valid UTF-8 is treated as a
/// directory.
pub(super) fn parse_location(argument: &Path) -> anyhow::Result<ArchiveLocation> {
    match argument.to_str() {
        Some(text) if !text.trim().is_empty() => Ok(text.parse()?),
        _ => Ok(argument.into()),
    }
}

pub(super) struct ArchiveDownload<'a> {
    pub(super) location: &'a ArchiveLocation,
    pub(super) request: RestoreRequest,
    /// The revisions of deletions that are not replayed, so that their keys survive.
    pub(super) omitted_deletions: &'a [Revision],
    pub(super) data_dir: &'a Path,
}

pub(super) enum DownloadError {
    /// The archive could not be read or applied.
    Archive(ArchiveError),
    /// The location or the data directory could not be opened.
    Open(FatalError),
}

impl ArchiveDownload<'_> {
    /// The caller must complete the restore by calling `finish` on the returned sink.
    pub(super) async fn run(
        &self,
        progress: &mut TerminalProgress,
    ) -> Result<ArchiveRestoreOutcome<ArchiveRestore<impl StorageEngine + use<>>>, DownloadError>
    {
        let archive = archive::open_for_reading(self.location).map_err(DownloadError::Open)?;
        let now = SystemClock::default().wall();

        let mut copied = ProgressAmount::default();
        let outcome = kvstore_archive::restore(
            &archive,
            (self.request, now),
            || self.open_sink(),
            &mut |update| {
                copied.bytes = update.bytes;
                progress.set_total(ProgressTotal::Bytes(update.bytes_expected));
                progress.update(copied);
            },
        )
        .await;

        progress.end(copied);
        outcome
    }

    /// Opens the sink, which writes the downloaded data to the data directory.
    fn open_sink(&self) -> Result<ArchiveRestore<impl StorageEngine + use<>>, DownloadError> {
        let mut sink =
            begin_restore(self.data_dir).map_err(|error| DownloadError::Open(error.into()))?;
        sink.deletions = DeletionFilter::new(self.omitted_deletions.iter().copied());
        Ok(sink)
    }
}

impl From<ArchiveError> for DownloadError {
    fn from(error: ArchiveError) -> Self {
        Self::Archive(error)
    }
}

impl From<DownloadError> for FatalError {
    fn from(error: DownloadError) -> Self {
        match error {
            DownloadError::Archive(error) => error.into(),
            DownloadError::Open(error) => error,
        }
    }
}

/// Warns if a download found corruption, or ended at another point than `at`.
pub(super) fn warn_about_point<S>(
    at: Option<PointInTime>,
    outcome: &ArchiveRestoreOutcome<S>,
) -> io::Result<()> {
    let ArchiveRestoreOutcome { point, missing, avoided_errors, .. } = outcome;
    for error in avoided_errors {
        warn(&format!("{error}; the restore did not need that object, and no data is missing"))?;
    }
    for writes in missing {
        warn(&format!(
            "the restored store does not contain {writes}; to restore that history instead, \
             use --history"
        ))?;
    }

    let revision = point.position.revision;
    let time = format_time(point.position.stamp);
    if ends_before_requested_time(at, outcome) {
        warn(&format!(
            "the archive ends at {time}, before --at; if the store was written after that, those \
             writes are missing"
        ))?;
    }
    if let Some(PointInTime::Revision(requested)) = at
        && requested != revision
    {
        warn(&format!(
            "revision {requested} is not a restorable point, so the closest earlier revision was \
             restored; no write is missing if the store has skipped that revision, as it does \
             after each startup"
        ))?;
    }

    if let Some(doubt) = &outcome.clock_doubt {
        warn(&format!(
            "{doubt}. If you did not expect that, the server's clock may have been wrong, and \
             revision {revision} may be from before or after --at. Check the data, or give --at a \
             revision"
        ))?;
    }
    Ok(())
}

/// Returns whether `at` is a time after the last write of the restored history.
pub(super) fn ends_before_requested_time<S>(
    at: Option<PointInTime>,
    outcome: &ArchiveRestoreOutcome<S>,
) -> bool {
    let Some(PointInTime::Time(requested)) = at else { return false };

    // A restore that stops before the end of the history abandons the later records.
    let has_reached_end = outcome.point.abandoned.is_none();
    has_reached_end && requested > outcome.point.position.stamp
}
