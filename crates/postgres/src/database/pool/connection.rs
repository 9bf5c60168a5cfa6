//! Defines `DatabaseConnection`, a database connection with its prepared statements.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use tokio::{
    task::AbortHandle,
    time::{error::Elapsed, timeout},
};
use tokio_postgres::{
    Client, Error, Row,
    types::{ToSql, Type},
};

use super::pooling_mode::{BeginStatements, PoolingMode, TransactionKind, plan_settings};
use crate::database::{
    limits::DATABASE_RESPONSE_MS_MAX,
    statements::{SqlQuery, Statements, layout::ShardTables},
};

pub(crate) struct DatabaseConnection {
    pub(crate) client: Client,
    pub(crate) statements: Arc<Statements>,
    /// On a worker, the statements for each shard that the connection has been used for.
    pub(super) shard_statements: HashMap<ShardTables, Arc<Statements>>,
    pub(super) pooling: PoolingMode,
    pub(super) begin: BeginStatements,
    /// Whether the table is sharded, in which case multi-key reads do not share a snapshot.
    pub(crate) is_distributed: bool,
    /// Whether the server was a read-only primary when the connection was opened.
    pub(crate) is_read_only: bool,
    /// The number of warnings that the server has sent. A warning during a commit means that the
    /// outcome is unknown.
    pub(super) warnings: Arc<AtomicUsize>,
    /// The task that drives the connection's I/O. Aborting it closes the socket.
    pub(crate) task: AbortHandle,
    pub(super) opened_at: Instant,
    /// The pool's generation when the connection was opened. The connection is not reused once the
    /// pool has moved on to a later generation.
    pub(super) generation: u64,
    /// When the role's row-level security policies were last checked. It is `None` if no periodic
    /// check is needed, because statements fail as soon as a policy applies.
    pub(super) policies_checked_at: Option<Instant>,
}

impl DatabaseConnection {
    /// Sends all of its messages at the first poll, so that statements can be pipelined behind it.
    pub(crate) async fn begin_transaction(&self, purpose: TransactionKind) -> Result<(), Error> {
        let messages = self.begin.get(purpose).iter();
        try_join_all(messages.map(|message| self.client.batch_execute(message))).await.map(drop)
    }

    /// Returns whether a statement has its timeouts, its restricted plans and a durable commit even
    /// outside a transaction.
    pub(crate) fn has_session_settings(&self) -> bool {
        self.pooling == PoolingMode::Session && !self.is_distributed
    }

    /// Runs a statement that may wait for row locks, or that searches a table. If the session cannot
    /// keep its settings, the statement is wrapped in a transaction that applies them. The statement
    /// must be idempotent, because callers retry it even though it may already have been committed.
    pub(crate) async fn with_session_settings<T>(
        &self,
        kind: TransactionKind,
        statement: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self.has_session_settings() {
            return statement.await;
        }
        self.in_one_transaction(kind, statement, "COMMIT").await
    }

    /// Runs reads on one snapshot.
    pub(crate) async fn in_snapshot<T>(
        &self,
        statements: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.in_one_transaction(TransactionKind::Snapshot, statements, "COMMIT").await
    }

    /// Runs a statement only to wait for row locks. The transaction is rolled back, because a commit
    /// would wait for the disk and for any synchronous standby.
    pub(crate) async fn without_commit<T>(
        &self,
        statement: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.in_one_transaction(TransactionKind::Write, statement, "ROLLBACK").await
    }

    /// Runs a read of a whole table, for which an index would be the slower way.
    pub(crate) async fn with_any_plan<T>(
        &self,
        statement: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let settings = plan_settings("DEFAULT").join("; ");
        self.with_settings(TransactionKind::Write, &settings, statement).await
    }

    /// Runs statements in one transaction, after the SET LOCAL commands in `settings`.
    pub(crate) async fn with_settings<T>(
        &self,
        kind: TransactionKind,
        settings: &str,
        statements: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let both = async {
            let (set, result) =
                tokio::join!(biased; self.client.batch_execute(settings), statements);
            set.and(result)
        };
        self.in_one_transaction(kind, both, "COMMIT").await
    }

    /// Sends BEGIN, the statements and `end` in one round trip.
    async fn in_one_transaction<T>(
        &self,
        kind: TransactionKind,
        statements: impl Future<Output = Result<T, Error>>,
        end: &str,
    ) -> Result<T, Error> {
        let (begun, result, ended) = tokio::join!(
            biased;
            self.begin_transaction(kind),
            statements,
            self.client.batch_execute(end)
        );

        let result = begun.and(result)?;
        ended.map(|()| result)
    }

    /// Returns whether `kv` has any row, including tombstones.
    pub(crate) async fn has_rows(&self) -> Result<bool, Error> {
        self.query_bool("SELECT EXISTS (SELECT 1 FROM kv)").await
    }

    /// Runs an unprepared query that returns one Boolean.
    pub(crate) async fn query_bool(&self, sql: &'static str) -> Result<bool, Error> {
        let Statements { schema, guards, .. } = &*self.statements;
        let sql = guards.apply(&schema.qualify(sql), schema);
        self.client.query_typed_one(&sql, &[]).await?.try_get(0)
    }

    pub(crate) fn warnings(&self) -> usize {
        self.warnings.load(Ordering::Acquire)
    }
}

/// Waits for a query, up to the response timeout.
pub(crate) async fn with_response_timeout<T>(
    query: impl Future<Output = Result<T, Error>>,
) -> Result<Result<T, Error>, Elapsed> {
    timeout(Duration::from_millis(DATABASE_RESPONSE_MS_MAX), query).await
}

pub(crate) type SqlParameters<'a> = [&'a (dyn ToSql + Sync)];

fn typed<'a>(
    parameters: &SqlParameters<'a>,
    types: &[Type],
) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    parameters.iter().copied().zip(types.iter().cloned()).collect()
}

/// Runs statements on this connection. As with the methods of `Client`, a statement is sent when
/// its future is first polled.
impl DatabaseConnection {
    pub(crate) async fn query(
        &self,
        query: &SqlQuery,
        parameters: &SqlParameters<'_>,
    ) -> Result<Vec<Row>, Error> {
        match query {
            SqlQuery::Prepared(statement) => self.client.query(statement, parameters).await,
            SqlQuery::Unprepared(sql, types) => {
                self.client.query_typed(sql, &typed(parameters, types)).await
            }
        }
    }

    pub(crate) async fn query_one(
        &self,
        query: &SqlQuery,
        parameters: &SqlParameters<'_>,
    ) -> Result<Row, Error> {
        match query {
            SqlQuery::Prepared(statement) => self.client.query_one(statement, parameters).await,
            SqlQuery::Unprepared(sql, types) => {
                self.client.query_typed_one(sql, &typed(parameters, types)).await
            }
        }
    }

    pub(crate) async fn query_opt(
        &self,
        query: &SqlQuery,
        parameters: &SqlParameters<'_>,
    ) -> Result<Option<Row>, Error> {
        match query {
            SqlQuery::Prepared(statement) => self.client.query_opt(statement, parameters).await,
            SqlQuery::Unprepared(sql, types) => {
                self.client.query_typed_opt(sql, &typed(parameters, types)).await
            }
        }
    }

    pub(crate) async fn execute(
        &self,
        query: &SqlQuery,
        parameters: &SqlParameters<'_>,
    ) -> Result<u64, Error> {
        match query {
            SqlQuery::Prepared(statement) => self.client.execute(statement, parameters).await,
            SqlQuery::Unprepared(sql, types) => {
                self.client.execute_typed(sql, &typed(parameters, types)).await
            }
        }
    }
}
