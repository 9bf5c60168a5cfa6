//! The PostgreSQL settings, which must be consistent with each other.

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use kvstore_postgres::{DatabaseParts, MigrationPolicy, PoolingMode, PostgresConfig, Routing};
use kvstore_storage::OpenError;
use kvstore_types::limits;
use serde::{Deserialize, Serialize};

use super::{StorageBackend, environment::variable, flags::POSTGRES, mistakes::check_secret};

/// Which database the server uses, and how it connects.
#[derive(Clone, Args, Serialize, Deserialize)]
#[group(skip)]
pub(crate) struct DatabaseSettings {
    /// PostgreSQL connection URL
    ///
    /// The syntax is
    /// `postgres://user:password@host:port/database?sslmode=verify-full`. Use either this URL or the `--postgres-*`
    /// settings.
    ///
    /// If the URL lists several hosts (`postgres://db1,db2/kvstore`), the node looks for one that
    /// accepts writes. It tries its most recently used host first, and then the others in order. It
    /// never uses a standby. Each attempt may take 5 seconds, or the URL's `connect_timeout`.
    #[arg(long, env = "KVSTORE_DATABASE_URL", hide_env_values = true, value_name = "URL", help_heading = POSTGRES)]
    database_url: Option<String>,

    /// Maximum number of database connections from this node
    ///
    /// The node closes connections that are unused for a minute. If PostgreSQL's `max_connections`
    /// or the role's `CONNECTION LIMIT` is lower than this setting, requests wait until an existing
    /// connection is free. `kvstore doctor` compares these limits.
    #[arg(long, env = "KVSTORE_DATABASE_CONNECTIONS", value_name = "N", default_value_t = limits::DATABASE_CONNECTIONS_MAX_DEFAULT)]
    #[arg(help_heading = POSTGRES)]
    database_connections: usize,

    /// Pooling mode: `session` or `transaction` [default: transaction behind a pooler, otherwise
    /// session]
    ///
    /// The node recognizes a pooler such as PgBouncer, but not its mode. `session` is faster, but
    /// behind a pooler in transaction mode, it leaks the node's settings to other clients.
    #[arg(long, env = "KVSTORE_DATABASE_POOLING", value_name = "MODE", help_heading = POSTGRES)]
    database_pooling: Option<String>,

    /// Where a node sends requests on Citus [default: coordinator]
    ///
    /// With `workers`, requests for one shard go directly to its worker, so the coordinator does not
    /// limit the throughput. The setting must match the store, which `kvstore migrate` switches while
    /// all nodes are stopped. It cannot be combined with transaction pooling or a Redis cache.
    #[arg(long, env = "KVSTORE_DATABASE_ROUTING", value_name = "TARGET", help_heading = POSTGRES)]
    database_routing: Option<RoutingSetting>,

    /// Whether to migrate the schema at startup
    ///
    /// `run` creates missing tables. With `check`, the server does not start until you have run
    /// `kvstore migrate`.
    #[arg(long, env = "KVSTORE_MIGRATE", value_name = "MODE", default_value = "run", help_heading = POSTGRES)]
    migrate: MigrateSetting,

    /// PostgreSQL host [default: 127.0.0.1]
    #[arg(long, env = "POSTGRES_HOST", value_name = "HOST", help_heading = POSTGRES)]
    postgres_host: Option<String>,

    /// PostgreSQL port [default: 5432]
    #[arg(long, env = "POSTGRES_PORT", value_name = "PORT", help_heading = POSTGRES)]
    postgres_port: Option<u16>,

    /// PostgreSQL role [default: postgres]
    #[arg(long, env = "POSTGRES_USER", value_name = "ROLE", help_heading = POSTGRES)]
    postgres_user: Option<String>,

    /// PostgreSQL password
    ///
    /// Prefer the environment variable, because other local users can see flags.
    #[arg(long, env = "POSTGRES_PASSWORD", hide_env_values = true, value_name = "PASSWORD", help_heading = POSTGRES)]
    postgres_password: Option<String>,

    /// PostgreSQL database [default: the role name]
    #[arg(long, env = "POSTGRES_DB", value_name = "NAME", help_heading = POSTGRES)]
    postgres_db: Option<String>,

    /// PostgreSQL TLS mode: disable, allow, prefer, require, verify-ca or verify-full [default:
    /// prefer, or a stricter `PGSSLMODE`]
    ///
    /// If `--postgres-sslrootcert` is set, the default is verify-full. Unix sockets never use TLS.
    #[arg(long, env = "POSTGRES_SSLMODE", value_name = "MODE", help_heading = POSTGRES)]
    postgres_sslmode: Option<String>,

    /// PEM file with the CA certificates for PostgreSQL, or `system`
    ///
    /// `system` selects the system's CA certificates and requires verify-full. If this setting is
    /// unset, verify-full uses the system's CA certificates, and verify-ca is refused.
    #[arg(long, env = "POSTGRES_SSLROOTCERT", value_name = "FILE", help_heading = POSTGRES)]
    postgres_sslrootcert: Option<String>,
}

/// Whether the server migrates the PostgreSQL schema at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MigrateSetting {
    Run,
    Check,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RoutingSetting {
    Coordinator,
    Workers,
}

impl DatabaseSettings {
    /// Builds the connection configuration.
    pub(crate) fn config(&self) -> Result<PostgresConfig, OpenError> {
        let mut config = match &self.database_url {
            Some(url) => PostgresConfig::from_url_and_variables(url, variable)?,
            None => PostgresConfig::from_parts(&self.parts(), variable)?,
        };

        config.connections = self.database_connections;
        config.pooling = self.pooling();
        config.routing = self.routing().unwrap_or_default();
        config.migrate = match self.migrate {
            MigrateSetting::Run => MigrationPolicy::Run,
            MigrateSetting::Check => MigrationPolicy::Check,
        };
        Ok(config)
    }

    pub(crate) const fn connections_max(&self) -> usize {
        self.database_connections
    }

    /// Returns `None` if the setting is absent.
    pub(crate) fn routing(&self) -> Option<Routing> {
        self.database_routing.map(|setting| match setting {
            RoutingSetting::Coordinator => Routing::Coordinator,
            RoutingSetting::Workers => Routing::Workers,
        })
    }

    pub(crate) const fn migrate(&self) -> MigrateSetting {
        self.migrate
    }

    /// Names the settings that specify the database, for an error message.
    pub(crate) const fn setting_names(&self) -> &'static str {
        match self.database_url {
            Some(_) => "KVSTORE_DATABASE_URL (--database-url)",
            None => {
                "POSTGRES_HOST and the related variables, including POSTGRES_SSLMODE and \
                 POSTGRES_SSLROOTCERT"
            }
        }
    }

    pub(super) fn host(&self) -> Option<&str> {
        self.postgres_host.as_deref()
    }

    pub(super) fn check(&self, storage: StorageBackend) -> anyhow::Result<()> {
        // Only the URL as a whole is checked, so its password is used literally.
        check_secret("database_url", self.database_url.as_deref().unwrap_or_default().trim())?;

        ensure!(
            self.database_connections >= 2,
            "database_connections is {}; it must be at least 2",
            self.database_connections
        );
        if let Some(mode) = &self.database_pooling {
            ensure!(
                self.pooling().is_some(),
                "database_pooling is {mode:?}; set --database-pooling (KVSTORE_DATABASE_POOLING) \
                 to `session` or `transaction`"
            );
        }

        match storage {
            StorageBackend::Embedded => self.check_no_database_is_set(),
            StorageBackend::Postgres => self.check_database_is_set_once(),
        }
    }

    pub(super) fn check_routing(
        &self,
        storage: StorageBackend,
        has_cache: bool,
    ) -> anyhow::Result<()> {
        if self.routing() != Some(Routing::Workers) {
            return Ok(());
        }

        let conflict = if matches!(storage, StorageBackend::Embedded) {
            "embedded storage; it needs --storage postgres and Citus"
        } else if self.pooling() == Some(PoolingMode::Transaction) {
            "--database-pooling transaction, because the node needs its own sessions on the workers"
        } else if has_cache {
            "a Redis cache (REDIS_URL), because writes on the workers would bypass its safeguards"
        } else {
            return Ok(());
        };
        bail!(
            "--database-routing workers (KVSTORE_DATABASE_ROUTING) cannot be used with {conflict}"
        );
    }

    fn pooling(&self) -> Option<PoolingMode> {
        self.database_pooling.as_deref()?.parse().ok()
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

    /// Collects the `POSTGRES_*` settings, with a default for each one that is required but not set.
    fn parts(&self) -> DatabaseParts {
        let user = self.postgres_user.clone().unwrap_or_else(|| "postgres".into());
        DatabaseParts {
            host: self.postgres_host.clone().unwrap_or_else(|| "127.0.0.1".into()),
            port: self.postgres_port.unwrap_or(5432),
            database: self.postgres_db.clone().unwrap_or_else(|| user.clone()),
            password: self.postgres_password.clone(),
            sslmode: self.postgres_sslmode.clone(),
            sslrootcert: self.postgres_sslrootcert.clone(),
            user,
        }
    }
}
