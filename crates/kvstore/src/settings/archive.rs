//! The settings of the continuous archive.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use kvstore_objects::{ArchiveLocation, AwsSettings};
use kvstore_types::limits::ARCHIVE_EVERY_SECONDS_DEFAULT;
use serde::{Deserialize, Serialize};

use super::{StorageBackend, flags::BACKUP};
use crate::duration::parse_seconds;

const HOUR_SECONDS: u64 = 3_600;
const DAY_SECONDS: u64 = 86_400;
const CENTURY_SECONDS: u64 = 36_600 * DAY_SECONDS;

/// Where and how often the server archives its log, and for how long.
#[derive(Clone, Args, Serialize, Deserialize)]
#[group(skip)]
pub(crate) struct ArchiveSettings {
    /// Archive continuously to `s3://BUCKET/PATH` or an existing directory
    ///
    /// Archiving requires embedded storage. Each store needs a separate location, and all nodes of
    /// one cluster must use the same location.
    #[arg(long, env = "KVSTORE_ARCHIVE", value_name = "LOCATION", help_heading = BACKUP)]
    archive: Option<String>,

    /// Maximum time that the archive may lag behind the store, up to 1d [default: 10s]
    ///
    /// Use the unit s, m, h or d. A number without a unit means seconds.
    ///
    /// The server compresses new log records and uploads them within this time, or as soon as 8 MiB
    /// is waiting. If the last upload was more than `--archive-every` ago, the server uploads the
    /// next write immediately. After startup or a leader change, the lag can be longer.
    #[arg(long, env = "KVSTORE_ARCHIVE_EVERY", value_name = "DURATION", value_parser = parse_seconds, help_heading = BACKUP)]
    archive_every: Option<u64>,

    /// How far back you can restore from the archive, at least 1h [default: the value recorded in
    /// the archive, or 7d]
    ///
    /// Use the unit s, m, h, d or w. A number without a unit means seconds. An archive consists of
    /// periodic snapshots of all data and the log between them. The server keeps the newest
    /// snapshot that is older than `--archive-keep`, and all later snapshots and log records. It
    /// always keeps at least two snapshots, and deletes only objects that kvstore wrote.
    #[arg(long, env = "KVSTORE_ARCHIVE_KEEP", value_name = "DURATION", value_parser = parse_seconds, help_heading = BACKUP)]
    archive_keep: Option<u64>,
}

impl ArchiveSettings {
    /// Returns the archive location, if one is configured.
    pub(crate) fn location(&self) -> anyhow::Result<Option<ArchiveLocation>> {
        self.archive.as_deref().map(str::parse).transpose().context("invalid archive location")
    }

    /// Returns the upload interval, which bounds how far the archive lags behind the store.
    pub(crate) fn interval(&self) -> Duration {
        Duration::from_secs(self.archive_every.unwrap_or(ARCHIVE_EVERY_SECONDS_DEFAULT))
    }

    /// Returns the retention period, if one was specified.
    pub(crate) fn retention(&self) -> Option<Duration> {
        self.archive_keep.map(Duration::from_secs)
    }

    pub(super) fn check(&self, storage: StorageBackend) -> anyhow::Result<()> {
        let given = [
            ("archive", self.archive.is_some()),
            ("archive_every", self.archive_every.is_some()),
            ("archive_keep", self.archive_keep.is_some()),
        ];
        let Some((name, _)) = given.into_iter().find(|(_, is_given)| *is_given) else {
            return Ok(());
        };

        match storage {
            StorageBackend::Embedded => {}
            StorageBackend::Postgres => {
                bail!(
                    "{name} is not supported with --storage postgres, because the database \
                     manages its own log; unset it, and archive the database with pgBackRest or \
                     WAL-G"
                )
            }
        }

        ensure!(
            self.location()?.is_some(),
            "{name} is set, but there is no archive location; set --archive"
        );

        ensure!(self.archive_every != Some(0), "archive_every is 0; it must be at least 1 second");
        ensure!(
            self.archive_every.is_none_or(|seconds| seconds <= DAY_SECONDS),
            "archive_every is more than a day; for infrequent backups, use --backup-dir instead"
        );

        if let Some(seconds) = self.archive_keep
            && seconds < HOUR_SECONDS
        {
            bail!(
                "archive_keep is {seconds} seconds; it must be at least an hour, and can have a \
                 unit, such as 7d"
            );
        }
        ensure!(
            self.archive_keep.is_none_or(|seconds| seconds <= CENTURY_SECONDS),
            "archive_keep is more than a hundred years"
        );
        Ok(())
    }
}

/// Reads the object storage configuration from the standard AWS environment variables.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
pub(crate) fn aws_settings() -> AwsSettings {
    AwsSettings::from_variables(|name| std::env::var(name).ok())
}
