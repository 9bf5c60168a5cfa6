//! Validates the PostgreSQL settings and checks that they are consistent with each other.

use anyhow::{bail, ensure};
use kvstore_postgres::PoolingMode;

use super::{ServerSettings, StorageBackend};

impl ServerSettings {
    /// Returns the names of the `POSTGRES_*` settings that are set.
    fn postgres_settings_present(&self) -> Vec<&'static str> {
        [
            ("POSTGRES_HOST", self.postgres_host.is_some()),
            ("POSTGRES_PORT", self.postgres_port.is_some()),
            ("POSTGRES_USER", self.postgres_user.is_some()),
            ("POSTGRES_PASSWORD", self.postgres_password.is_some()),
            ("POSTGRES_DB", self.postgres_db.is_some()),
            ("POSTGRES_SSLMODE", self.postgres_sslmode.is_some()),
            ("POSTGRES_SSLROOTCERT", self.postgres_sslrootcert.is_some()),
        ]
        .into_iter()
        .filter_map(|(name, is_given)| is_given.then_some(name))
        .collect()
    }

    pub(crate) fn pooling(&self) -> PoolingMode {
        self.database_pooling.parse().unwrap_or_default()
    }

    pub(super) fn check_database(&self) -> anyhow::Result<()> {
        ensure!(
            self.database_connections >= 2,
            "database_connections is {}; it must be at least 2",
            self.database_connections
        );
        ensure!(
            self.database_pooling.parse::<PoolingMode>().is_ok(),
            "database_pooling is {:?}; set --database-pooling (KVSTORE_DATABASE_POOLING) to \
             `session` or `transaction`",
            self.database_pooling
        );

        match self.storage {
            StorageBackend::Embedded => self.check_no_database_is_set(),
            StorageBackend::Postgres => self.check_database_is_set_once(),
        }
    }

    fn check_no_database_is_set(&self) -> anyhow::Result<()> {
        let given = if self.database_url.is_some() {
            Some("KVSTORE_DATABASE_URL")
        } else {
            self.postgres_settings_present().first().copied()
        };

        let Some(name) = given else { return Ok(()) };
        bail!(
            "{name} is set, but the storage is embedded; unset it, or use the database with \
             --storage postgres"
        );
    }

    /// Checks that either the URL or the `POSTGRES_*` settings name the database, but not both.
    fn check_database_is_set_once(&self) -> anyhow::Result<()> {
        let parts = self.postgres_settings_present();
        if self.database_url.is_some()
            && let Some(part) = parts.first()
        {
            bail!(
                "both KVSTORE_DATABASE_URL and {part} are set; configure the database with either \
                 the URL or the POSTGRES_* variables"
            );
        }

        ensure!(
            self.database_url.is_some() || !parts.is_empty(),
            "the storage is postgres, but no database is configured; set KVSTORE_DATABASE_URL \
             (--database-url), or POSTGRES_HOST and the related variables"
        );
        Ok(())
    }
}
