//! Defines `PostgresState`, which is shared by reads, writes and the expiry sweeper.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use kvstore_storage::{Budget, StoreError};
use kvstore_types::Revision;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout_at};
use tokio_postgres::Row;

use super::{
    config::PostgresConfig,
    errors::query::is_contention,
    limits::DATABASE_LOCK_RETRY_MS_MAX,
    pool::{ConnectionPool, retried},
    reads::queue::ReadQueue,
    rows::{self, CLOCK_MICROS, CLOCK_SEQUENCE, CLOCK_SERVER},
    store_clock::PostgresStoreClock,
};
use crate::boot_instant::BootInstant;

/// How long after a conflict further conflicts are considered likely.
const CONTENTION_WINDOW: Duration = Duration::from_secs(1);
/// Keeps a read from spinning if its statement fails without waiting for a lock.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(1);
/// The column of `clock.sql` that tells whether the database accepts writes.
const CLOCK_IS_WRITABLE: usize = 4;

/// Identifies where revisions are allocated. It consists of the server incarnation (one run of the
/// database server) and the OID of the sequence. The OID changes when a dump is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RevisionSource {
    server: u64,
    sequence: u64,
}

impl RevisionSource {
    /// Reads the source from a row returned by `allocate_revisions.sql` or `clock.sql`.
    pub(super) fn from_row(row: &Row) -> Result<Self, StoreError> {
        Ok(Self {
            server: rows::number(row, CLOCK_SERVER)?,
            sequence: rows::number(row, CLOCK_SEQUENCE)?,
        })
    }
}

pub(crate) struct PostgresState {
    pub(super) pool: ConnectionPool,
    pub(super) time: Arc<PostgresStoreClock>,
    pub(super) reads: ReadQueue,
    pub(super) budget: Budget,
    /// The maximum time between reading a write's snapshot and the write's arrival at the database.
    pub(super) arrival_max: Duration,
    /// The highest revision that this node has written.
    pub(super) applied: AtomicU64,
    /// The last revision that any node had allocated when this node last checked.
    pub(super) last_allocated: AtomicU64,
    /// The size of kvstore's tables and indexes, once it has been sampled.
    pub(super) table_bytes: Mutex<Option<u64>>,
    /// The incarnation of the server that responded last, which is its start time in microseconds.
    pub(super) server: AtomicU64,
    /// The sources that have been verified never to reissue a revision.
    pub(super) sources: Mutex<Vec<RevisionSource>>,
    /// When a group on this node last conflicted with another node.
    pub(super) last_conflict_at: Mutex<Option<Instant>>,
    /// Held by the read that is currently retrying after a lock timeout.
    pub(super) lock_retry: tokio::sync::Mutex<()>,
}

impl PostgresState {
    pub(super) fn new(
        pool: ConnectionPool,
        time: Arc<PostgresStoreClock>,
        config: &PostgresConfig,
    ) -> Self {
        Self {
            pool,
            time,
            reads: ReadQueue::default(),
            budget: config.budget.clone(),
            arrival_max: config.arrival_max,
            applied: AtomicU64::new(0),
            last_allocated: AtomicU64::new(0),
            table_bytes: Mutex::default(),
            server: AtomicU64::new(0),
            sources: Mutex::default(),
            last_conflict_at: Mutex::new(None),
            lock_retry: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the highest revision that this node has written.
    pub(super) fn applied(&self) -> Revision {
        Revision(self.applied.load(Ordering::Acquire))
    }

    pub(super) fn server(&self) -> u64 {
        self.server.load(Ordering::Acquire)
    }

    pub(super) fn record_server(&self, server: u64) {
        self.server.store(server, Ordering::Release);
    }

    /// Returns whether other nodes have recently written the same keys.
    pub(super) fn is_contended(&self) -> bool {
        self.last_conflict_at.lock().is_some_and(|at| at.elapsed() < CONTENTION_WINDOW)
    }

    pub(super) fn record_contention(&self) {
        *self.last_conflict_at.lock() = Some(Instant::now());
    }

    pub(super) fn record_applied(&self, revision: Revision) {
        self.applied.fetch_max(revision.0, Ordering::AcqRel);
    }

    /// Runs `clock.sql` and returns its row. Also updates the estimate of the database's clock, and
    /// records whether the database accepts writes.
    pub(super) async fn read_clock(&self) -> Result<Row, StoreError> {
        let sent_at = BootInstant::now();
        let clock = retried!(self, pooled => pooled.query_one(&pooled.statements.clock, &[]))?;

        self.time.observe_clock(rows::column(&clock, CLOCK_MICROS)?, sent_at);
        self.pool.record_writable(rows::column(&clock, CLOCK_IS_WRITABLE)?);
        Ok(clock)
    }

    /// Runs a statement that is safe to repeat, and retries it after lock timeouts. All such retries
    /// take turns, so that a row that stays locked cannot make them occupy the whole pool.
    pub(super) async fn retry_lock_timeouts<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        statement: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let until = tokio::time::Instant::now() + Duration::from_millis(DATABASE_LOCK_RETRY_MS_MAX);

        let mut result = statement().await;
        while result.as_ref().is_err_and(is_contention) && tokio::time::Instant::now() < until {
            sleep(LOCK_RETRY_DELAY).await;
            let Ok(_turn) = timeout_at(until, self.lock_retry.lock()).await else { break };
            result = statement().await;
        }
        result
    }
}
