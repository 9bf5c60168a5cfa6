//! Examines the workers of a Citus cluster through its coordinator, for health responses and for
//! `kvstore doctor`. The workers store the entries, so the coordinator's own state says little.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{RejectionReason, StoreError};
use tokio_postgres::{Client, Error, Row, types::Type};

use crate::database::{
    background::PeriodicJob,
    limits::{WORKER_CHECK_MS_MAX, WORKER_CONNECT_MS_MAX},
    pool::{ConnectionPool, availability::report_fsync_off, retried},
};

/// The query that each worker runs.
const EXAMINE_WORKER: &str = concat!(
    "SELECT row_to_json(facts) FROM (SELECT *,
        extract(epoch FROM clock_timestamp()) AS clock,
        current_setting('fsync') AS fsync,
        current_setting('full_page_writes') AS full_page_writes,
        current_setting('synchronous_commit') AS synchronous_commit,
        current_setting('transaction_read_only') = 'on' AS is_read_only
    FROM (",
    include_str!("../sql/lacks_standby.sql"),
    ") AS standby (lacks_standby), (",
    include_str!("../sql/oldest_snapshot.sql"),
    ") AS oldest (snapshot_transactions, snapshot_seconds)) AS facts"
);

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CitusWorker {
    pub address: String,
    /// The worker's state, or the error that the coordinator got from it.
    pub facts: Result<WorkerFacts, String>,
}

/// The state of a worker. `DatabaseFacts` describes the fields that the coordinator has too.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerFacts {
    pub fsync: String,
    pub full_page_writes: String,
    pub synchronous_commit: String,
    pub snapshot_transactions: i64,
    pub snapshot_seconds: i64,
    /// A lower bound on the difference between its clock and the coordinator's.
    pub clock_skew: Duration,
    is_read_only: bool,
    lacks_standby: bool,
}

impl CitusWorker {
    /// Describes why requests for this worker's keys fail, if they do.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let state = match &self.facts {
            Err(error) => &format!("cannot be queried ({error})"),
            Ok(facts) if facts.is_read_only => "is read-only",
            Ok(facts) if facts.lacks_standby => "waits for a synchronous standby",
            Ok(_) => return None,
        };
        Some(format!("the worker {} {state}", self.address))
    }

    fn from_row(row: &Row) -> Result<Self, Error> {
        let address = row.try_get("address")?;
        if !row.try_get("success")? {
            return Ok(Self { address, facts: Err(row.try_get("result")?) });
        }

        let facts = WorkerFacts {
            fsync: row.try_get("fsync")?,
            full_page_writes: row.try_get("full_page_writes")?,
            synchronous_commit: row.try_get("synchronous_commit")?,
            snapshot_transactions: row.try_get("snapshot_transactions")?,
            snapshot_seconds: row.try_get("snapshot_seconds")?,
            clock_skew: Duration::try_from_secs_f64(row.try_get("skew")?).unwrap_or(Duration::MAX),
            is_read_only: row.try_get("is_read_only")?,
            lacks_standby: row.try_get("lacks_standby")?,
        };
        Ok(Self { address, facts: Ok(facts) })
    }
}

pub(super) async fn examine_workers(client: &Client) -> Result<Vec<CitusWorker>, Error> {
    let begin = format!(
        "BEGIN; SET LOCAL statement_timeout = {WORKER_CHECK_MS_MAX}; \
         SET LOCAL citus.node_connection_timeout = {WORKER_CONNECT_MS_MAX}"
    );
    client.batch_execute(&begin).await?;

    let query = include_str!("../sql/examine_workers.sql");
    let rows = client.query_typed(query, &[(&EXAMINE_WORKER, Type::TEXT)]).await;
    client.batch_execute("ROLLBACK").await?;

    rows?.iter().map(CitusWorker::from_row).collect()
}

/// Makes health `degraded` while a worker has a problem. The node stays ready, because it can serve
/// the other workers' keys.
pub(crate) struct WorkerMonitor(pub(crate) Arc<ConnectionPool>);

impl PeriodicJob for WorkerMonitor {
    const NAME: &str = "use all Citus workers";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let Self(pool) = self;
        if !pool.features().is_distributed() {
            return Ok(());
        }

        let workers = retried!(pool, pooled => examine_workers(&pooled.client))?;
        for worker in &workers {
            if worker.facts.as_ref().is_ok_and(|facts| facts.fsync == "off") {
                report_fsync_off(&format!("the Citus worker {}", worker.address));
            }
        }

        let problems: Vec<_> = workers.iter().filter_map(CitusWorker::problem).collect();
        if problems.is_empty() {
            return Ok(());
        }
        Err(RejectionReason::DatabaseUnavailable.caused_by(problems.join(", and ")))
    }
}
