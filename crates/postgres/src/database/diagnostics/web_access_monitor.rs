//! Keeps the tables closed to web roles while a node runs, and makes health `degraded` if it cannot.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{RejectionReason, StoreError, job_health};
use tokio::time::timeout;

use crate::database::{
    background::PeriodicJob,
    limits::{DATABASE_RESPONSE_MS_MAX, DATABASE_START_WAIT_MS_MAX},
    pool::{ConnectionPool, pooled_connection::PooledConnection},
    schema::web_access::close_existing,
};

/// Repeats the check, because an operator may grant or revoke privileges at any time.
pub(crate) struct WebAccessMonitor {
    pool: Arc<ConnectionPool>,
    is_first_round: bool,
}

impl WebAccessMonitor {
    pub(crate) fn new(pool: &Arc<ConnectionPool>) -> Self {
        Self { pool: Arc::clone(pool), is_first_round: true }
    }
}

impl PeriodicJob for WebAccessMonitor {
    const NAME: &str = "check the privileges on its tables";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        // Startup has just made this check, and repeating it would open one more connection.
        if std::mem::take(&mut self.is_first_round) {
            return Ok(());
        }
        close_or_report(self.pool.get().await?).await
    }
}

pub(super) async fn close_or_report(mut pooled: PooledConnection) -> Result<(), StoreError> {
    let wait = Duration::from_millis(DATABASE_START_WAIT_MS_MAX);

    // After a failure, the connection is closed, which ends its transaction.
    pooled.mark_in_transaction();
    let close = close_existing(&pooled.client, &pooled.statements.schema, wait);
    let remaining = timeout(Duration::from_millis(DATABASE_RESPONSE_MS_MAX), close)
        .await
        .map_err(|error| RejectionReason::DatabaseUnavailable.caused_by(error))?
        .map_err(|error| RejectionReason::DatabaseUnavailable.caused_by(error))?;
    pooled.mark_finished();

    job_health::record_without_retry("protect its data", &remaining.map_or(Ok(()), Err));
    Ok(())
}
