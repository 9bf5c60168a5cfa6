//! Runs PgBouncer in front of a test PostgreSQL server.

use std::{fs, net::TcpStream, time::Duration};

use anyhow::{Result, bail};

use crate::{
    ports::free_port,
    postgres::{chown_to_postgres, run_as_postgres_prefix},
    programs::find_program,
    supervisor::SupervisedServer,
    wait::wait_until,
};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// When a server connection is returned to the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PoolMode {
    /// When the client disconnects.
    Session,
    /// After each transaction.
    Transaction,
}

/// A running PgBouncer. Every client connects as the superuser.
#[derive(Debug)]
pub struct PgBouncer {
    _server: SupervisedServer,
    port: u16,
}

impl PgBouncer {
    /// Starts PgBouncer in front of the PostgreSQL server on this loopback port, with at most
    /// `connections` server connections per database.
    ///
    /// # Errors
    /// Returns an error if PgBouncer is not installed or fails to start.
    pub fn start(postgres: u16, mode: PoolMode, connections: u16) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvstore-pgbouncer-").tempdir()?.keep();
        let port = free_port()?;
        let mode = match mode {
            PoolMode::Session => "session",
            PoolMode::Transaction => "transaction",
        };
        let settings = format!(
            "[databases]\n\
             * = host=127.0.0.1 port={postgres} user=postgres\n\
             [pgbouncer]\n\
             listen_addr = 127.0.0.1\n\
             listen_port = {port}\n\
             unix_socket_dir =\n\
             auth_type = any\n\
             admin_users = postgres\n\
             pool_mode = {mode}\n\
             default_pool_size = {connections}\n\
             max_client_conn = 1000\n\
             server_round_robin = 1\n\
             server_idle_timeout = 5\n"
        );
        let file = dir.join("pgbouncer.ini");
        fs::write(&file, settings)?;
        chown_to_postgres(&dir)?;
        let log = dir.join("log");
        let command: Vec<_> = run_as_postgres_prefix()?
            .into_iter()
            .chain([find_program("pgbouncer")?.display().to_string(), file.display().to_string()])
            .collect();
        let server = SupervisedServer::start(&command, "INT", &dir, &log)?;
        let mut up = false;
        wait_until("PgBouncer to accept connections", STARTUP_TIMEOUT, || {
            up = TcpStream::connect(("127.0.0.1", port)).is_ok();
            Ok(up || server.has_exited())
        })?;
        if !up {
            bail!(
                "PgBouncer failed to start: {}",
                fs::read_to_string(log).unwrap_or_default().trim()
            );
        }
        Ok(Self { _server: server, port })
    }

    /// Returns the port on 127.0.0.1.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the URL that reaches a database through PgBouncer.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{database}", self.port)
    }
}
