//! Samples the figures that health responses and metrics report about the whole database.

use std::sync::{Arc, atomic::Ordering};

use kvstore_storage::{StoreError, metrics};

use crate::database::{background::PeriodicJob, pool::retried, rows, shared::PostgresState};

pub(crate) struct StatisticsSampler(pub(crate) Arc<PostgresState>);

impl PeriodicJob for StatisticsSampler {
    const NAME: &str = "read the database's statistics";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let Self(shared) = self;
        shared.sample_last_revision().await?;
        shared.check_standby().await?;

        // The coordinator of a distributed table does not know its size.
        if !shared.pool.is_distributed() {
            let row =
                retried!(shared, pooled => pooled.query_one(&pooled.statements.table_bytes, &[]))?;
            *shared.table_bytes.lock() = Some(rows::number(&row, 0)?);
        }
        Ok(())
    }
}

impl PostgresState {
    pub(crate) async fn check_standby(&self) -> Result<(), StoreError> {
        let read = async {
            retried!(self, pooled => pooled.query_one(&pooled.statements.lacks_standby, &[]))
        };
        // A hardened database may hide its statistics views, which must not fail the health check.
        let Ok::<_, StoreError>(row) = read.await else { return Ok(()) };

        self.pool.availability().record_standby(rows::column(&row, 0)?);
        Ok(())
    }

    /// Reads the last revision that any node has allocated.
    #[expect(clippy::cast_precision_loss, reason = "revisions stay below 2^53")]
    pub(crate) async fn sample_last_revision(&self) -> Result<u64, StoreError> {
        let row =
            retried!(self, pooled => pooled.query_one(&pooled.statements.last_revision, &[]))?;
        let revision = rows::number(&row, 0)?;

        self.last_allocated.store(revision, Ordering::Release);
        metrics::publish(vec![("applied_revision", revision as f64)]);
        Ok(revision)
    }
}
