//! Configuration of the PostgreSQL store.

use std::time::Duration;

use kvstore_storage::{
    Budget, OpenError, TimeLimits,
    limits::{IDEMPOTENCY_BYTES_MAX, RECLAIM_INTERVAL_MS},
};
use kvstore_types::limits::{
    CHANGES_KEPT_BYTES_DEFAULT, CHANGES_KEPT_HOURS_DEFAULT, DATABASE_CONNECTIONS_MAX_DEFAULT,
};
use tokio_postgres::config::Host;

use super::{
    connect::{
        connection_string,
        parameters::ConnectionParameters,
        target::{ConnectTarget, EstablishedConnection},
    },
    errors::connect::{ConnectError, SchemaError},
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
    /// With `None`, a connection through a pooler uses transaction mode, and a direct one uses
    /// session mode.
    pub pooling: Option<PoolingMode>,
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
    /// (`postgres://user:password@host:port/database`) or a list of `name=value` pairs.
    ///
    /// # Errors
    /// Fails if the string is invalid or the certificates cannot be read. The error does not
    /// include the string, because it may contain a password.
    pub fn from_url(url: &str) -> Result<Self, OpenError> {
        Self::from_url_and_variables(url, |_| None)
    }

    /// Like [`Self::from_url`], but also applies those of libpq's environment variables that add
    /// protection, such as `PGSSLMODE`.
    ///
    /// # Errors
    /// Also fails if a variable asks for a protection that is not supported.
    pub fn from_url_and_variables(
        url: &str,
        variables: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, OpenError> {
        let invalid =
            |reason| OpenError::Database(format!("the database URL is invalid: {reason}"));

        let mut parameters = connection_string::parse(url).map_err(invalid)?;
        parameters.add_variables(variables).map_err(OpenError::Database)?;
        parameters.into_target().map(Self::new).map_err(invalid)
    }

    /// Like [`Self::from_url_and_variables`], for individual connection parameters.
    ///
    /// # Errors
    /// Fails if a parameter is invalid or the certificates cannot be read.
    pub fn from_parts(
        parts: &DatabaseParts,
        variables: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, OpenError> {
        let mut parameters = ConnectionParameters::default();
        for (name, value) in [
            ("host", Some(&parts.host)),
            ("port", Some(&parts.port.to_string())),
            ("user", Some(&parts.user)),
            ("password", parts.password.as_ref()),
            ("dbname", Some(&parts.database)),
            ("sslmode", parts.sslmode.as_ref()),
            ("sslrootcert", parts.sslrootcert.as_ref()),
        ] {
            if let Some(value) = value {
                parameters.set(name, value.clone().into_bytes()).map_err(OpenError::Database)?;
            }
        }

        parameters.add_variables(variables).map_err(OpenError::Database)?;
        parameters.into_target().map(Self::new).map_err(OpenError::Database)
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

    /// Opens a connection. Fails if it leads through a pooler that the routing cannot use.
    pub(super) async fn connect(&self) -> Result<EstablishedConnection, ConnectError> {
        let connection = self.target.connect().await?;

        if self.routing == Routing::Workers && self.pooling.is_none() && connection.has_pooler {
            let reason = format!(
                "{} is a connection pooler, but a node needs its own sessions; connect directly, \
                 or set --database-pooling session if the pooler is in session mode",
                self.target.first_address()
            );
            return Err(SchemaError::CannotRoute(reason).into());
        }
        Ok(connection)
    }

    /// Applies the default settings.
    fn new(target: ConnectTarget) -> Self {
        Self {
            target,
            changes_kept: FeedRetention {
                bytes: CHANGES_KEPT_BYTES_DEFAULT,
                age: Duration::from_secs(CHANGES_KEPT_HOURS_DEFAULT * SECONDS_PER_HOUR),
            },
            connections: DATABASE_CONNECTIONS_MAX_DEFAULT,
            pooling: None,
            routing: Routing::Coordinator,
            migrate: MigrationPolicy::Run,
            budget: Budget::default(),
            reclaim_every: Some(Duration::from_millis(RECLAIM_INTERVAL_MS)),
            idempotency_bytes: IDEMPOTENCY_BYTES_MAX,
            write_max: Duration::from_millis(DATABASE_WRITE_MS_MAX),
            arrival_max: Duration::from_millis(DATABASE_ARRIVAL_MS_MAX),
            time_limits: TimeLimits::PRODUCTION,
        }
    }
}
