//! The settings for scheduled backups.

use std::{path::PathBuf, time::Duration};

use anyhow::{bail, ensure};
use clap::Args;
use kvstore_service::BackupSchedule;
use kvstore_types::limits::{BACKUP_EVERY_SECONDS_DEFAULT, BACKUPS_KEPT_DEFAULT};
use serde::{Deserialize, Serialize};

use super::{StorageBackend, flags::BACKUP};
use crate::duration::parse_seconds;

const YEAR_SECONDS: u64 = 366 * 86_400;

/// Where and how often the server creates backups, and how many it keeps.
#[derive(Clone, Args, Serialize, Deserialize)]
#[group(skip)]
pub(crate) struct BackupSettings {
    /// Existing directory for scheduled backups, preferably on another disk
    ///
    /// Scheduled backups require embedded storage. Backup names contain the time and the store ID,
    /// as in `kvstore-20261222T044546Z-0a35aadf`. The server keeps the newest `--backup-keep`
    /// backups and deletes the rest. To protect a backup from deletion, rename it. The schedule
    /// survives restarts, and failed backups are retried.
    #[arg(long, env = "KVSTORE_BACKUP_DIR", value_name = "DIR", help_heading = BACKUP)]
    backup_dir: Option<PathBuf>,

    /// Interval between scheduled backups, in seconds or with the unit m, h, d or w [default: 1d]
    #[arg(long, env = "KVSTORE_BACKUP_EVERY", value_name = "DURATION", value_parser = parse_seconds, help_heading = BACKUP)]
    backup_every: Option<u64>,

    /// Number of scheduled backups to keep [default: 7]
    #[arg(long, env = "KVSTORE_BACKUP_KEEP", value_name = "N", help_heading = BACKUP)]
    backup_keep: Option<usize>,
}

impl BackupSettings {
    /// Returns the backup schedule, or `None` if scheduled backups are disabled.
    pub(crate) fn schedule(&self, free_space_floor_mb: u64) -> Option<BackupSchedule> {
        Some(BackupSchedule {
            check_database: kvstore_embedded::check_database,
            dir: self.backup_dir.clone()?,
            interval: Duration::from_secs(
                self.backup_every.unwrap_or(BACKUP_EVERY_SECONDS_DEFAULT),
            ),
            keep: self.backup_keep.unwrap_or(BACKUPS_KEPT_DEFAULT),
            free_space_floor_bytes: free_space_floor_mb << 20,
        })
    }

    pub(super) fn check(&self, storage: StorageBackend) -> anyhow::Result<()> {
        let given = [
            ("backup_dir", self.backup_dir.is_some()),
            ("backup_every", self.backup_every.is_some()),
            ("backup_keep", self.backup_keep.is_some()),
        ];
        let Some((name, _)) = given.into_iter().find(|(_, is_given)| *is_given) else {
            return Ok(());
        };

        match storage {
            StorageBackend::Embedded => {}
            StorageBackend::Postgres => bail!(
                "{name} is not supported with --storage postgres, because the database manages \
                 its own files; unset it, and back up the database with pg_basebackup or pg_dump"
            ),
        }

        ensure!(
            self.backup_dir.is_some(),
            "{name} is set, but there is no backup directory; set --backup-dir"
        );
        ensure!(
            self.backup_dir.as_ref().is_some_and(|dir| !dir.as_os_str().is_empty()),
            "backup_dir is empty; specify a directory"
        );

        ensure!(
            self.backup_every != Some(0),
            "backup_every is 0; it must be at least 1 second, or omit backup_dir to disable \
             backups"
        );
        ensure!(
            self.backup_every.is_none_or(|seconds| seconds <= YEAR_SECONDS),
            "backup_every is more than a year"
        );

        ensure!(
            self.backup_keep != Some(0),
            "backup_keep is 0; it must be at least 1, because the last intact backup is always \
             kept"
        );
        Ok(())
    }
}
