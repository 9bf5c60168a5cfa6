//! Configuration of the PostgreSQL store.

use std::{str::FromStr, time::Duration};

use kvstore_storage::{
    Budget, OpenError, TimeLimits,
    limits::{IDEMPOTENCY_BYTES_MAX, RECLAIM_INTERVAL_MS},
};
use kvstore_types::limits::{
    CHANGES_KEPT_BYTES_DEFAULT, CHANGES_KEPT_HOURS_DEFAULT, DATABASE_CONNECTIONS_MAX_DEFAULT,
};
use tokio_postgres::{Config, config::Host};

use super::{
    connect::{
        connection_string::ConnectionString,
        target::{ConnectTarget, DEFAULT_PORT},
    },
    limits::{DATABASE_ARRIVAL_MS_MAX, DATABASE_WRITE_MS_MAX},
    pool::pooling_mode::PoolingMode,
};

const SECONDS_PER_HOUR: u64 = 3_600;

/// Controls what a node does if its tables are missing or outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MigrationPolicy {
    #[default]
    Run,
    /// The node only checks the schema and fails to start if it is not current. An operator must
    /// run `kvstore migrate`.
    Check,
}

/// Where a node sends the requests for single keys, if Citus has distributed the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Routing {
    #[default]
    Coordinator,
    Workers,
}

/// How much of the change log is kept.
#[derive(Debug, Clone, Copy)]
pub(super) struct FeedRetention {
    pub(super) bytes: u64,
    pub(super) age: Duration,
}

/// The database address and the settings for using it.
#[derive(Debug, Clone)]
pub struct PostgresConfig {
    pub(super) target: ConnectTarget,
    pub(super) changes_kept: FeedRetention,
    /// The maximum number of connections that this node opens.
    pub connections: usize,
    /// The mode of the connection pooler in front of the database, if there is one.
    pub pooling: PoolingMode,
    /// This must match the store. Routing to workers needs session pooling and no Redis cache.
    pub routing: Routing,
    pub migrate: MigrationPolicy,
    /// The memory budget for in-flight requests, from which reads reserve memory.
    pub budget: Budget,
    /// The interval between scans for expired entries and old changes, or `None` to disable them.
    pub reclaim_every: Option<Duration>,
    /// The maximum total size of the retained idempotency records. The oldest are removed first.
    pub idempotency_bytes: u64,
    /// How long a write is retried.
    pub write_max: Duration,
    /// The maximum time between reading a write's snapshot and the write's arrival at the database.
    pub arrival_max: Duration,
    pub time_limits: &'static TimeLimits,
}

/// Connection parameters, as an alternative to a URL.
#[derive(Debug, Clone, Default)]
pub struct DatabaseParts {
    /// The host name, the IP address, or the directory of the Unix socket.
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: Option<String>,
    pub database: String,
    /// The TLS mode: `disable`, `allow`, `prefer` (the default), `require`, `verify-ca` or
    /// `verify-full`.
    pub sslmode: Option<String>,
    /// A file with trusted CA certificates, or `system`.
    pub sslrootcert: Option<String>,
}

impl PostgresConfig {
    /// Parses a libpq connection string, which is a URL
    /// (`postgres://user:password@host:port/database`) or a list of `name=value` pairs. `sslmode`
    /// and `sslrootcert` are supported, and `sslmode` defaults to `prefer`.
    ///
    /// # Errors
    /// Fails if the string is invalid or the certificates cannot be read. The error does not
    /// include the string, because it may contain a password.
    pub fn from_url(url: &str) -> Result<Self, OpenError> {
        let address = ConnectionString::parse(url);
        let parsed = Config::from_str(&address.driver_text).map_err(|error| {
            let reason = std::error::Error::source(&error)
                .map_or_else(|| error.to_string(), ToString::to_string);
            OpenError::Database(format!("the database URL is invalid: {reason}"))
        })?;
        if parsed.get_hosts().is_empty() && parsed.get_hostaddrs().is_empty() {
            return Err(OpenError::Database("the database URL does not specify a host".into()));
        }

        let ports =
            address.ports.as_deref().map(parse_ports).transpose().map_err(OpenError::Database)?;
        Self::new(parsed, ports, address.sslmode.as_deref(), address.sslrootcert.as_deref())
    }

    /// Creates a configuration from individual connection parameters.
    ///
    /// # Errors
    /// Fails if `sslmode` is invalid or the certificates cannot be read.
    pub fn from_parts(parts: &DatabaseParts) -> Result<Self, OpenError> {
        let mut database = Config::new();
        database.host(&parts.host).port(parts.port).user(&parts.user).dbname(&parts.database);
        if let Some(password) = &parts.password {
            database.password(password);
        }

        Self::new(database, None, parts.sslmode.as_deref(), parts.sslrootcert.as_deref())
    }

    /// Sets how much of the change feed is retained. A change is deleted once it exceeds either
    /// limit.
    pub const fn keep_changes(&mut self, bytes: u64, age: Duration) {
        self.changes_kept = FeedRetention { bytes, age };
    }

    /// Returns the database address for display, without the role or password.
    #[must_use]
    pub fn display_address(&self) -> String {
        let config = &self.target.config;
        let host = match config.get_hosts().first() {
            Some(Host::Tcp(name)) => name.clone(),
            Some(Host::Unix(socket_dir)) => socket_dir.display().to_string(),
            None => config.get_hostaddrs().first().map(ToString::to_string).unwrap_or_default(),
        };
        let first_host = 0;
        let port = self.target.port(first_host);

        // PostgreSQL uses the role's name if no database is specified.
        let user = config.get_user().unwrap_or_default();
        let database = config.get_dbname().unwrap_or(user);
        format!("{host}:{port}/{database}")
    }

    /// Applies the default settings. `ports`, if given, overrides the ports in `database`.
    fn new(
        mut database: Config,
        ports: Option<Vec<u16>>,
        mode: Option<&str>,
        sslrootcert: Option<&str>,
    ) -> Result<Self, OpenError> {
        if database.get_application_name().is_none() {
            database.application_name("kvstore");
        }

        let ports = ports.unwrap_or_else(|| database.get_ports().to_vec());
        Ok(Self {
            target: ConnectTarget::new(database, ports, mode, sslrootcert)
                .map_err(OpenError::Database)?,
            changes_kept: FeedRetention {
                bytes: CHANGES_KEPT_BYTES_DEFAULT,
                age: Duration::from_secs(CHANGES_KEPT_HOURS_DEFAULT * SECONDS_PER_HOUR),
            },
            connections: DATABASE_CONNECTIONS_MAX_DEFAULT,
            pooling: PoolingMode::Session,
            routing: Routing::Coordinator,
            migrate: MigrationPolicy::Run,
            budget: Budget::default(),
            reclaim_every: Some(Duration::from_millis(RECLAIM_INTERVAL_MS)),
            idempotency_bytes: IDEMPOTENCY_BYTES_MAX,
            write_max: Duration::from_millis(DATABASE_WRITE_MS_MAX),
            arrival_max: Duration::from_millis(DATABASE_ARRIVAL_MS_MAX),
            time_limits: TimeLimits::PRODUCTION,
        })
    }
}

/// Parses comma-separated ports. An empty element means the default port.
fn parse_ports(text: &str) -> Result<Vec<u16>, String> {
    text.split(',')
        .map(|port| if port.is_empty() { Ok(DEFAULT_PORT) } else { port.parse() })
        .collect::<Result<_, _>>()
        .map_err(|_| format!("the database URL has an invalid port: {text:?}"))
}
