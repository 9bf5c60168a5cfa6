//! Defines `PooledConnection`, a connection that a request has borrowed from the pool.
//!
//! A request can be dropped at any `await`, possibly while its statement is still running. It
//! therefore tells its `PooledConnection` what a drop must do:
//!
//! | Last call             | Effect of a drop                                                  |
//! |-----------------------|-------------------------------------------------------------------|
//! | None                  | The connection returns to the pool.                               |
//! | `mark_in_transaction` | The running statement is canceled, and the connection is closed.  |
//! | `mark_committing`     | The connection is closed without canceling the commit.            |
//! | `mark_finished`       | The connection returns to the pool.                               |
//!
//! `mark_committing` only has this effect after `mark_in_transaction`. A timeout or a broken
//! connection that `check_result` finds also makes a drop close the connection.

use std::{sync::Arc, time::Duration};

use deadpool::managed::{Object, Pool};
use tokio::time::error::Elapsed;
use tokio_postgres::Error;

use super::{
    connection::{DatabaseConnection, with_response_timeout},
    limiter::DatabasePermit,
    manager::ConnectionManager,
    pooling_mode::PoolingMode,
    state::PoolState,
};
use crate::database::{
    connect::cancel::{cancel_and_close, cancel_if_stalled},
    errors::{
        classify::{invalidates_pool, is_broken, is_read_only},
        query::{QueryError, response_timeout_error},
    },
    limits::DATABASE_READ_ONLY_RECHECK_MS,
    statements::{
        Statements,
        guards::Guards,
        layout::{ShardTables, TableLayout},
    },
};

pub(crate) struct PooledConnection {
    /// This is `None` after `detach`, and during the drop.
    object: Option<Object<ConnectionManager>>,
    /// The connection, once it no longer belongs to the pool.
    detached: Option<Box<DatabaseConnection>>,
    /// Whether a drop closes the connection, which also rolls back an open transaction.
    must_close: bool,
    /// Set once a commit has been sent. A commit is never canceled, so the connection is then just
    /// closed.
    is_committing: bool,
    pool: Pool<ConnectionManager>,
    /// Dropped last, so that the next permit holder finds the connection back in the pool.
    permit: Option<DatabasePermit>,
}

impl PooledConnection {
    pub(super) const fn new(
        object: Object<ConnectionManager>,
        pool: Pool<ConnectionManager>,
        permit: DatabasePermit,
    ) -> Self {
        Self {
            object: Some(object),
            detached: None,
            must_close: false,
            is_committing: false,
            pool,
            permit: Some(permit),
        }
    }

    /// Takes the connection out of the pool, which may then open another one. A drop closes it.
    pub(crate) fn detach(&mut self) {
        if let Some(object) = self.object.take() {
            self.detached = Some(Box::new(Object::take(object)));
        }
        self.permit = None;
    }

    /// Makes `statements` refer to a shard of this connection's worker, and prepares them if necessary.
    pub(super) async fn use_shard(&mut self, tables: &ShardTables) -> Result<(), QueryError> {
        let statements = match self.shard_statements.get(tables) {
            Some(statements) => Arc::clone(statements),
            None => {
                let layout = TableLayout::Shard(tables.clone());
                let prepared =
                    Box::pin(Statements::prepare(&self.client, &layout, Guards::default()));
                let result = with_response_timeout(prepared).await;
                Arc::new(self.check_result(result)?)
            }
        };

        if let Some(connection) = &mut self.object
            && !Arc::ptr_eq(&connection.statements, &statements)
        {
            connection.shard_statements.insert(tables.clone(), Arc::clone(&statements));
            connection.statements = statements;
        }
        Ok(())
    }

    /// Makes a drop cancel the running statement and close the connection, until `mark_finished` is
    /// called. Call this before sending anything, because the caller's future can be dropped at any
    /// `await`. It is also used for a single statement outside a transaction.
    pub(crate) fn mark_in_transaction(&mut self) {
        self.must_close = true;
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.must_close
    }

    pub(crate) fn mark_committing(&mut self) {
        self.is_committing = true;
    }

    /// Marks the transaction as finished, so that the connection can be reused.
    pub(crate) fn mark_finished(&mut self) {
        self.must_close = false;
    }

    /// Unwraps the result of `with_response_timeout` and updates the connection's state
    /// accordingly.
    pub(crate) fn check_result<T>(
        &mut self,
        result: Result<Result<T, Error>, Elapsed>,
    ) -> Result<T, QueryError> {
        match result {
            Ok(Ok(result)) => {
                self.pool_state().availability.record_response();
                Ok(result)
            }
            Ok(Err(error)) => {
                self.inspect_error(&error);
                Err(QueryError::Database(error))
            }
            Err(_) => {
                self.record_timeout();
                Err(QueryError::Store(response_timeout_error()))
            }
        }
    }

    /// Closes this connection and all others. If their server has failed silently, each of them
    /// would otherwise cost another timeout.
    pub(crate) fn record_timeout(&mut self) {
        self.must_close = true;
        self.pool_state().invalidate_all();
    }

    /// Checks whether an error means that this connection, or every connection, must be closed.
    pub(crate) fn inspect_error(&mut self, error: &Error) {
        if is_broken(error) {
            self.must_close = true;
        } else if error.code().is_some() {
            self.pool_state().availability.record_response();
        }

        if invalidates_pool(error) && !self.is_expected_read_only_error(error) {
            self.must_close = true;
            self.pool_state().invalidate_all();
        }
    }

    /// Returns whether `error` only repeats what this connection found when it was opened a moment
    /// ago, so that reconnecting would not find a writable server either.
    fn is_expected_read_only_error(&self, error: &Error) -> bool {
        let is_new =
            self.opened_at.elapsed() < Duration::from_millis(DATABASE_READ_ONLY_RECHECK_MS);
        is_read_only(error) && self.is_read_only && is_new
    }

    fn pool_state(&self) -> &PoolState {
        &self.pool.manager().state
    }
}

impl std::ops::Deref for PooledConnection {
    type Target = DatabaseConnection;

    #[expect(clippy::expect_used, reason = "the inner connection is only removed on drop")]
    fn deref(&self) -> &DatabaseConnection {
        let connection = self.object.as_deref().or(self.detached.as_deref());
        connection.expect("the inner connection exists until drop")
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        if !self.must_close {
            return;
        }

        let connection = match (self.object.take(), self.detached.take()) {
            (Some(object), _) => Object::take(object),
            (None, Some(detached)) => *detached,
            (None, None) => return,
        };
        if self.is_committing {
            return connection.task.abort();
        }

        let token = connection.client.cancel_token();
        let target = self.pool.manager().config.target.clone();
        match connection.pooling {
            PoolingMode::Session => cancel_and_close(token, connection.task, target),
            // PgBouncer 1.18 to 1.20 can crash if a statement ends while it is being canceled
            // (pgbouncer/pgbouncer#815 and #927).
            PoolingMode::Transaction => cancel_if_stalled(token, connection.task, target),
        }
    }
}

/// Rolls back the transaction, so that the connection can be reused.
pub(crate) async fn roll_back(mut pooled: PooledConnection) {
    let result = with_response_timeout(pooled.client.batch_execute("ROLLBACK")).await;
    if pooled.check_result(result).is_ok() {
        pooled.mark_finished();
    }
}
