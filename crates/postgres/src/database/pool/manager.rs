//! Opens the connections of the pool, and decides which ones can be reused. Each connection has a
//! task that counts the server's warnings, because a warning during a commit means that the outcome
//! is unknown. Aborting that task closes the socket immediately.
//!
//! Row-level security could make stored keys look missing. The statements of most connections fail
//! if a policy starts to apply (`session_setup.rs`). For the other connections, `recycle` checks the
//! policies periodically.

use std::{
    collections::HashMap,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use deadpool::managed::{self, Metrics, RecycleError, RecycleResult};
use tokio::time::timeout;
use tokio_postgres::{AsyncMessage, error::Severity};

use super::{
    connection::DatabaseConnection,
    pooling_mode::PoolingMode,
    session_setup::{PreparedSession, SessionSetup, check_row_access},
    state::PoolState,
};
use crate::database::{
    config::PostgresConfig,
    connect::{
        cancel::CancelOnDrop,
        target::{ConnectionDriver, EstablishedConnection},
    },
    errors::connect::ConnectError,
    limits::{DATABASE_CONNECTION_SECONDS_MAX, DATABASE_POLICY_RECHECK_MS},
    statements::layout::TableLayout,
    store_clock::PostgresStoreClock,
};

pub(super) struct ConnectionManager {
    pub(super) config: PostgresConfig,
    pub(super) state: PoolState,
    setup: SessionSetup,
}

impl ConnectionManager {
    pub(super) fn new(
        config: PostgresConfig,
        layout: TableLayout,
        clock: Arc<PostgresStoreClock>,
    ) -> Self {
        let worker = (layout == TableLayout::Worker).then(|| config.target.first_address());
        let setup = SessionSetup::new(&config, layout, clock);
        Self { config, state: PoolState::new(worker), setup }
    }

    async fn connect(&self) -> Result<DatabaseConnection, ConnectError> {
        let generation = self.state.generation();
        let EstablishedConnection { client, driver, is_read_only, has_pooler } =
            self.config.connect().await?;
        let pooling = self.config.pooling.unwrap_or_else(|| PoolingMode::detected(has_pooler));
        let warnings = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn(drive(driver, Arc::clone(&warnings))).abort_handle();

        // The guard cancels the setup statements if this future is dropped during `prepare`.
        let cancel_guard =
            CancelOnDrop::new(client.cancel_token(), task.clone(), &self.config.target);
        let prepared = self.setup.prepare(&client, pooling, has_pooler, &self.state).await;
        cancel_guard.disarm();
        let PreparedSession { server, is_distributed, statements, begin, notices_hidden_rows } =
            prepared?;

        // This connection must survive the invalidation that it causes, so it adopts the new
        // generation.
        let generation = self.state.invalidate_if_new_server(server).unwrap_or(generation);
        self.state.availability.record_writable(!is_read_only);

        let opened_at = Instant::now();
        Ok(DatabaseConnection {
            client,
            statements,
            shard_statements: HashMap::new(),
            pooling,
            begin,
            is_distributed,
            is_read_only,
            warnings,
            task,
            opened_at,
            generation,
            policies_checked_at: if notices_hidden_rows { None } else { Some(opened_at) },
        })
    }
}

/// Drives the connection's I/O until the socket or the client is closed.
async fn drive(mut connection: ConnectionDriver, warnings: Arc<AtomicUsize>) {
    // An error closes the connection, and any pending query receives the error too.
    while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
        if let AsyncMessage::Notice(notice) = message
            && notice.parsed_severity() == Some(Severity::Warning)
        {
            tracing::debug!(message = notice.message(), "the database issued a warning");
            warnings.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl managed::Manager for ConnectionManager {
    type Type = DatabaseConnection;
    type Error = ConnectError;

    async fn create(&self) -> Result<DatabaseConnection, ConnectError> {
        // Any query may have to open a connection, so its future contains this one. Without the
        // box, every query's future would reserve space for three copies of the `connect` future.
        let connection = Box::pin(self.connect()).await?;
        self.state.availability.record_response();
        Ok(connection)
    }

    async fn recycle(
        &self,
        connection: &mut DatabaseConnection,
        _: &Metrics,
    ) -> RecycleResult<ConnectError> {
        let is_old =
            connection.opened_at.elapsed() > Duration::from_secs(DATABASE_CONNECTION_SECONDS_MAX);
        let is_invalidated = connection.generation != self.state.generation();
        if connection.client.is_closed() || is_old || is_invalidated {
            return Err(RecycleError::message("the connection is closed or has expired"));
        }

        if let Some(checked_at) = &mut connection.policies_checked_at
            && checked_at.elapsed() > Duration::from_millis(DATABASE_POLICY_RECHECK_MS)
        {
            *checked_at = Instant::now();
            let check =
                check_row_access(&connection.client, &connection.statements.schema, &self.state);
            let Ok(access) = timeout(self.config.target.connect_timeout_total(), check).await
            else {
                connection.task.abort();
                self.state.invalidate_all();
                return Err(RecycleError::message("the database did not respond in time"));
            };
            access?;
        }

        Ok(())
    }
}
