//! Parses and validates the settings of the continuous archive.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kvstore_objects::{ArchiveLocation, AwsSettings};
use kvstore_types::limits::ARCHIVE_EVERY_SECONDS_DEFAULT;

use super::{ServerSettings, StorageBackend, mistakes::warnings::value_warning};

const HOUR_SECONDS: u64 = 3_600;
const DAY_SECONDS: u64 = 86_400;
const CENTURY_SECONDS: u64 = 36_600 * DAY_SECONDS;

impl ServerSettings {
    /// Returns the archive location, if one is configured.
    pub(crate) fn archive_location(&self) -> anyhow::Result<Option<ArchiveLocation>> {
        self.archive.as_deref().map(str::parse).transpose().context("invalid archive location")
    }

    /// Returns the upload interval, which bounds how far the archive lags behind the store.
    pub(crate) fn archive_interval(&self) -> Duration {
        Duration::from_secs(self.archive_every.unwrap_or(ARCHIVE_EVERY_SECONDS_DEFAULT))
    }

    /// Returns the retention period, if one was specified.
    pub(crate) fn archive_retention(&self) -> Option<Duration> {
        self.archive_keep.map(Duration::from_secs)
    }

    pub(super) fn check_archive(&self) -> anyhow::Result<()> {
        let given = [
            ("archive", self.archive.is_some()),
            ("archive_every", self.archive_every.is_some()),
            ("archive_keep", self.archive_keep.is_some()),
        ];
        let Some((name, _)) = given.into_iter().find(|(_, is_given)| *is_given) else {
            return Ok(());
        };

        match self.storage {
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
            self.archive_location()?.is_some(),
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
pub(crate) fn aws_settings() -> AwsSettings {
    AwsSettings::from_variables(|name| std::env::var(name).ok())
}

/// Returns a warning for each AWS variable that contains shell syntax.
pub(super) fn aws_variable_warnings() -> Vec<String> {
    let warnings = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with("AWS_"))?;
        value_warning(name, value.to_str()?)
    });
    warnings.collect()
}
