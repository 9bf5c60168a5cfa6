//! Restores the source of an undo, which is a backup or an archive, into a temporary data
//! directory.

use std::{collections::HashSet, path::Path};

use anyhow::ensure;
use kvstore_archive::{HistoryId, PointInTime, RestoreRequest, format_time, is_archive};
use kvstore_embedded::{TokenPolicy, restore_embedded};
use kvstore_objects::ArchiveLocation;
use kvstore_storage::{BackupDir, Position};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::{Key, Revision};

use crate::{
    commands::{
        archive_download::{
            ArchiveDownload, ends_before_requested_time, parse_location, warn_about_point,
        },
        wrong_directory,
    },
    error::FatalError,
    terminal::progress::{ProgressMode, TerminalProgress},
};

/// The options that say where to restore from, and which point in time.
pub(super) struct UndoSource<'a> {
    pub(super) from: &'a Path,
    pub(super) at: Option<PointInTime>,
    /// The revisions whose deletions are to be undone.
    pub(super) deleted_at: &'a [u64],
    pub(super) history: Option<HistoryId>,
    pub(super) progress: ProgressMode,
}

pub(super) struct RestoredSource {
    /// The point in time that the report names as the source of the copy.
    pub(super) position: Position,
    /// The keys that the revisions in `--deleted-at` deleted, or `None` without that option.
    pub(super) deleted_keys: Option<HashSet<Key>>,
}

impl UndoSource<'_> {
    /// Restores the backup or the archive into `data_dir`.
    pub(super) async fn restore(&self, data_dir: &Path) -> anyhow::Result<RestoredSource> {
        let location = parse_location(self.from)?;
        if let Some(dir) = location.directory() {
            if BackupDir::is_backup(dir) {
                ensure!(
                    self.at.is_none() && self.deleted_at.is_empty() && self.history.is_none(),
                    "{location} is a backup, which contains a single point in time; omit --at, \
                     --deleted-at and --history"
                );
                return self.restore_backup(dir, data_dir);
            }
            if !is_archive(dir) {
                return Err(wrong_directory::error_for(dir, "backup or archive").into());
            }
        }

        self.restore_archive(&location, data_dir).await
    }

    fn restore_backup(&self, backup_dir: &Path, data_dir: &Path) -> anyhow::Result<RestoredSource> {
        let backup = BackupDir::open(backup_dir).map_err(FatalError::from)?;

        let mut progress = self.start_progress();
        let mut copied = ProgressAmount::default();
        let restored = restore_embedded(&backup, data_dir, TokenPolicy::Drop, &mut |bytes| {
            copied.bytes += bytes;
            progress.update(copied);
        });
        progress.end(copied);

        let store = restored.map_err(FatalError::from)?;
        Ok(RestoredSource { position: store.position, deleted_keys: None })
    }

    async fn restore_archive(
        &self,
        location: &ArchiveLocation,
        data_dir: &Path,
    ) -> anyhow::Result<RestoredSource> {
        ensure!(
            self.at.is_some() || !self.deleted_at.is_empty(),
            "an archive also contains the mistake; add --at with an earlier time, or --deleted-at \
             with the revisions that the server logged as `deleted_at`"
        );

        let deletions = Vec::from_iter(self.deleted_at.iter().copied().map(Revision));
        let download = ArchiveDownload {
            location,
            request: self.restore_request(&deletions),
            omitted_deletions: &deletions,
            data_dir,
        };
        let mut progress = self.start_progress();
        let mut outcome = download.run(&mut progress).await.map_err(FatalError::from)?;

        // An archive that ends too early has stale values. Copying those would be hard to repair,
        // because a second undo keeps existing keys.
        let end = outcome.point.position;
        ensure!(
            !ends_before_requested_time(self.at, &outcome),
            "the archive ends at {}, before --at, so nothing was copied. Wait for the next upload \
             (--archive-every) and try again, or use --at {} to copy its last state. If the \
             server's clock was behind, give --at a revision instead",
            format_time(end.stamp),
            end.revision
        );
        warn_about_point(self.at, &outcome)?;

        let deleted_keys = if deletions.is_empty() {
            None
        } else {
            let filter = std::mem::take(&mut outcome.sink.deletions);
            Some(filter.into_keys().map_err(anyhow::Error::msg)?)
        };

        let store =
            outcome.sink.finish(&outcome.point, TokenPolicy::Drop).map_err(FatalError::from)?;
        Ok(RestoredSource { position: self.reported_position(store.position), deleted_keys })
    }

    /// With `--deleted-at`, the log is replayed from the first to the last deletion. The download
    /// omits the deletions themselves, so each deleted key still has its last value.
    fn restore_request(&self, deletions: &[Revision]) -> RestoreRequest {
        let first_deletion = deletions.iter().min().copied();
        let last_deletion = deletions.iter().max().copied();
        RestoreRequest {
            at: self.at.or(last_deletion.map(PointInTime::Revision)),
            history: self.history,
            replays_from: first_deletion,
        }
    }

    /// Returns the restored position, but with `--deleted-at`, the revision just before the last
    /// deletion.
    fn reported_position(&self, restored: Position) -> Position {
        let Some(last_deletion) = self.deleted_at.iter().max() else { return restored };
        Position { revision: Revision(last_deletion.saturating_sub(1)), ..restored }
    }

    fn start_progress(&self) -> TerminalProgress {
        TerminalProgress::start(self.progress, ProgressUnit::BytesOnly, ProgressTotal::Unknown)
    }
}
