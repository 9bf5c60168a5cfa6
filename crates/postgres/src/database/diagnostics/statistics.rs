//! Samples the figures that health responses and metrics report about the whole database.

use std::sync::Arc;

use kvstore_storage::StoreError;
use parking_lot::Mutex;

use crate::database::{
    background::PeriodicJob,
    pool::{ConnectionPool, retried},
    revisions::RevisionSequence,
    rows,
};

pub(crate) struct DatabaseStatistics {
    pool: Arc<ConnectionPool>,
    revisions: Arc<RevisionSequence>,
    table_bytes: Mutex<Option<u64>>,
}

impl DatabaseStatistics {
    pub(crate) fn new(pool: &Arc<ConnectionPool>, revisions: &Arc<RevisionSequence>) -> Self {
        Self {
            pool: Arc::clone(pool),
            revisions: Arc::clone(revisions),
            table_bytes: Mutex::default(),
        }
    }

    /// Returns the size of kvstore's tables and indexes, once it has been sampled.
    pub(crate) fn table_bytes(&self) -> Option<u64> {
        *self.table_bytes.lock()
    }

    pub(crate) async fn check_standby(&self) -> Result<(), StoreError> {
        let read = async {
            retried!(self.pool, pooled => pooled.query_one(&pooled.statements.lacks_standby, &[]))
        };
        // A hardened database may hide its statistics views, which must not fail the health check.
        let Ok::<_, StoreError>(row) = read.await else { return Ok(()) };

        self.pool.availability().record_standby(rows::column(&row, 0)?);
        Ok(())
    }
}

impl PeriodicJob for Arc<DatabaseStatistics> {
    const NAME: &str = "read the database's statistics";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        self.revisions.sample_last_allocated().await?;
        self.check_standby().await?;

        // The coordinator of a distributed table does not know its size.
        if !self.pool.features().is_distributed() {
            let row = retried!(self.pool, pooled => pooled.query_one(&pooled.statements.table_bytes, &[]))?;
            *self.table_bytes.lock() = Some(rows::number(&row, 0)?);
        }
        Ok(())
    }
}
