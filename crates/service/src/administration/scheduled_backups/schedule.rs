//! The settings for scheduled backups.

use std::{path::PathBuf, time::Duration};

use kvstore_storage::background::CheckDatabase;

/// The settings for scheduled backups.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The directory that contains the backups. It must already exist.
    pub dir: PathBuf,
    /// The interval between the start of one backup and the start of the next.
    pub interval: Duration,
    /// The number of backups to keep, which is at least one.
    pub keep: usize,
    pub check_database: CheckDatabase,
    /// The amount of disk space that must remain free in the backup directory.
    pub free_space_floor_bytes: u64,
}
