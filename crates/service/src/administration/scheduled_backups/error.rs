//! The reasons for which a scheduled backup fails, with the advice that operators get.

use std::io::ErrorKind;

use kvstore_storage::{BackupCollection, BackupError};
use kvstore_structures::ServiceError;

/// The reason why a scheduled backup failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScheduledBackupError {
    #[error(transparent)]
    Checkpoint(#[from] ServiceError),
    #[error(transparent)]
    Write(#[from] BackupError),
    #[error("{error}; {others}")]
    FullWithOtherBackups { error: BackupError, others: String },
    #[error(
        "the backup failed checksum verification and was removed: {0}. Check the backup disk for \
         errors (dmesg)"
    )]
    ChecksumMismatch(String),
    #[error(
        "the backup was removed because the store's own data is corrupt: {0}. Check the data disk \
         for errors (dmesg). Save the newer writes with `kvstore export --skip-unreadable` before \
         you restore an earlier backup"
    )]
    StoreCorrupt(String),
    #[error("the backup was interrupted")]
    Interrupted,
}

impl ScheduledBackupError {
    /// Names the backups of other stores if the disk is full, because they may be the cause.
    pub(super) fn from_write(error: BackupError, backups: &BackupCollection) -> Self {
        if let BackupError::Write { source, .. } = &error
            && matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
            && let Some(others) = backups.describe_other_stores()
        {
            return Self::FullWithOtherBackups { error, others };
        }
        Self::Write(error)
    }

    /// Returns the text for the health response, which needs no token and so must not name keys.
    pub(super) fn public_text(&self) -> String {
        match self {
            Self::StoreCorrupt(_) => "the store's data is corrupt".to_owned(),
            other => other.to_string(),
        }
    }
}
